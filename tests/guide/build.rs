//! Copies each page's functions into one file, for the tests to include. rustdoc compiles them, but calls none.

use std::path::Path;
use std::{env, fs};

fn main() {
    extract("../../docs/library.md", "library.rs");
    extract("../../docs/reference/moving.md", "moving.rs");
}

fn extract(page: &str, file_name: &str) {
    println!("cargo::rerun-if-changed={page}");
    let guide = fs::read_to_string(page).unwrap();
    let blocks = guide.split("```rust\n").skip(1);
    // The blocks share one module, so each import may appear only once.
    let mut lines = Vec::new();
    for line in blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        if !line.starts_with("use ") || !lines.contains(&line) {
            lines.push(line);
        }
    }
    let file = Path::new(&env::var_os("OUT_DIR").unwrap()).join(file_name);
    fs::write(file, lines.join("\n")).unwrap();
}
