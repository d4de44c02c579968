//! Copies the samples of the pages, the rustdoc and the examples into files that the tests include and run.
//!
//! Only addresses, the time and the work are replaced.

use std::path::{Path, PathBuf};
use std::{env, fs};

/// A text of a sample, and what stands in its place.
type Replacement = (&'static str, &'static str);

const WORK: &str = "super::work().await.unwrap()";
const PRINTS_TOKEN: &str = r#"|lease| println!("token {:?}", lease.fencing_token())"#;
const ASYNC_WORK: Replacement = (PRINTS_TOKEN, "|_| super::work().await.unwrap()");
const ONE_SERVER: Replacement = (r#""redis://localhost""#, "super::url().as_str()");
/// The page sets the window only above the default.
const WINDOW_OF_A_PORT: Replacement = (
    ".guard_window(LONGEST)",
    ".guard_window(longest.max(Duration::from_secs(30)))",
);

fn main() {
    functions(
        &[
            "docs/library.md",
            "docs/reference/cooperating.md",
            "docs/reference/library-details.md",
            "examples/queue_worker/worker.rs",
            "examples/shutdown/actix.rs",
            "examples/shutdown/streams.rs",
            "src/client/request/one.rs",
            "src/client/shutdown.rs",
            "src/schedule/calendar.rs",
        ],
        "library",
        &[
            (r#"println!("refreshing")"#, "work().await?"),
            (
                r#"std::fs::metadata(".")?"#,
                "work().await.map_err(std::io::Error::other)?",
            ),
            ("today, async |_| anyhow::Ok(())", "today, async |_| work().await"),
            ("async fn report_daily", "pub(crate) async fn report_daily"),
            (
                "containing(SystemTime::now(), DAY)",
                "containing(crate::daily::now(), DAY)",
            ),
            ("use std::time::SystemTime;", ""),
            (
                "() = tokio::time::sleep(Duration::from_secs(1)) => Ok(())",
                "outcome = crate::daily::report() => outcome",
            ),
            ("struct Cache;", "use crate::cache::CountingCache as Cache;"),
            (r#"todo!("read the value")"#, "self.read()"),
            (
                r#"todo!("read the value, or compute and store it")"#,
                "self.fill().await",
            ),
            ("async fn cached", "pub(crate) async fn cached"),
            (
                "tokio::time::sleep(Duration::from_secs(1)).await; // do the job",
                "crate::jobs::do_job(job).await?; //",
            ),
            (r#"tracing::info!(job, "done")"#, "crate::jobs::report(job, true)"),
            (
                r#"outcome => tracing::warn!(job, ?outcome, "not done")"#,
                "_ => crate::jobs::report(job, false)",
            ),
            ("async { /* serve until a signal */ }", "sleep(60 * SECOND)"),
            (r#"println!("saving a checkpoint")"#, "work().await?"),
            ("async { /* report the progress */ }", "endless_task()"),
            (r#"tokio::process::Command::new("pg_dump")"#, "endless_command()"),
        ],
    );
    functions(
        &[
            "docs/reference/moving.md",
            "docs/reference/once.md",
            "examples/moving/locks.rs",
            "examples/moving/scheduler.rs",
            "examples/moving/sweep.rs",
        ],
        "moving",
        &[
            (
                "new_client(url: &str)",
                "new_client(url: &str, longest: Duration)",
            ),
            WINDOW_OF_A_PORT,
            (
                "sleep(Duration::from_secs(1)).await, // one round",
                "SCHEDULER.get().step().await, //",
            ),
        ],
    );
    // The builder of a port for any nodes. A thread of its own would not follow the paused clock.
    write(
        "port",
        block_with("docs/reference/moving.md", "fn new_client"),
        &[
            ("const LONGEST", "// const LONGEST"),
            (
                "new_client(url: &str)",
                "new_client(nodes: quorlock::RedlockBuilder, longest: Duration, has_guard: bool)",
            ),
            ("quorlock::Redlock::builder()", "nodes"),
            (".urls([url])", ""),
            (".own_thread(true)", ""),
            WINDOW_OF_A_PORT,
            (".restart_guard(false)", ".restart_guard(has_guard)"),
            ("/// Covers", "// Covers"),
        ],
    );
    // Two samples, joined as the page says.
    write(
        "leader",
        block_with("docs/library.md", "async fn lead(") + &block_with("docs/library.md", "fn begin_term"),
        &[
            (
                "async |leadership| {",
                "async |leadership| { begin_term(&leadership);",
            ),
            ("async fn lead(", "pub(super) async fn lead("),
            ("fn is_leader", "pub(super) fn is_leader"),
        ],
    );
    write(
        "nightly",
        example_code("daily"),
        &[
            ("eprintln!", "println!"),
            // Only a request to stop ends the steps.
            ("0..100", "0..u32::MAX"),
            (
                "std::thread::sleep(Duration::from_secs(1))",
                "super::blocking_step(step)?",
            ),
            ("Duration::from_secs(600)", "Duration::from_secs(1)"),
            ("Duration::from_secs(25)", "Duration::from_secs(600)"),
        ],
    );
    functions(
        &["docs/reference/development.md"],
        "development",
        &[
            ("isolated_client()", "isolated_client(urls: Vec<String>)"),
            (
                "RedlockBuilder::from_env()",
                "Redlock::builder().urls(urls).connect_timeout(common::PATIENCE)",
            ),
        ],
    );

    example(
        "worker",
        &[
            (
                r#""shared/signals.rs""#,
                &format!("{:?}", path_of("examples/shared/signals.rs")),
            ),
            ("Duration::from_secs(60)", "Duration::from_secs(2)"),
            (
                "std::thread::sleep(Duration::from_millis(step.parse()?))",
                "do_step(step)",
            ),
        ],
    );

    programs(
        "README.md",
        &[(
            "readme",
            &[(
                r#"println!("paid, with the fencing token {token}")"#,
                "assert_eq!(token.to_string().len(), 16); super::work().await?",
            )],
        )],
    );
    programs("src/lib.rs", &[("rustdoc", &[ASYNC_WORK])]);
    let first_lock = [
        (
            r#""redis://localhost?restart_guard=off""#,
            r#"(super::url() + "?restart_guard=off").as_str()"#,
        ),
        (r#"println!("only one process is here")"#, WORK),
    ];
    let service = [
        (
            "std::env::args()",
            r#"["service", "127.0.0.1:0"].map(String::from).into_iter()"#,
        ),
        (
            "sleep(Duration::from_secs(3)).await",
            "assert!(token.is_some()); super::work().await?",
        ),
        ("{Instant, sleep, ", "{Instant, "),
        // A test ends the work, however slow the machine is.
        ("Duration::from_secs(10)", "Duration::from_secs(600)"),
        ("Duration::from_secs(15)", "Duration::from_secs(900)"),
    ];
    let example_service = example_code("service");
    let (without_tests, _) = example_service.split_once("\n/// `cargo test").unwrap();
    write("service", without_tests.to_owned(), &service);
    let example_shards = example_code("shards");
    let (without_tests, _) = example_shards.split_once("\n#[cfg(test)]").unwrap();
    let signals = format!("mod signals {{\n{}}}", example_code("shared/signals"));
    let shards = [
        ("#[path = \"shared/signals.rs\"]\nmod signals;", &*signals),
        (
            "std::env::args()",
            r#"["shards", "0", "1"].map(String::from).into_iter()"#,
        ),
    ];
    write("shards", without_tests.to_owned(), &shards);
    let blocking = [(PRINTS_TOKEN, "|_| super::blocking_work().unwrap()")];
    programs(
        "docs/library.md",
        &[("first_lock", &first_lock), ("blocking", &blocking)],
    );
    programs(
        "docs/one-server.md",
        &[
            ("saves_work", &[ONE_SERVER, (r#"println!("refreshing")"#, WORK)]),
            ("protects_data", &[ONE_SERVER, ASYNC_WORK]),
        ],
    );
}

fn path_of(file: &str) -> PathBuf {
    fs::canonicalize(format!("../../{file}")).unwrap()
}

fn example_code(name: &str) -> String {
    let path = path_of(&format!("examples/{name}.rs"));
    println!("cargo::rerun-if-changed={}", path.display());
    // An included file cannot have a module's documentation.
    fs::read_to_string(path).unwrap().replace("//!", "//")
}

fn example(name: &str, replacements: &[(&str, &str)]) {
    write(name, example_code(name), replacements);
}

/// Returns the rustdoc of a source file as Markdown.
fn rustdoc(source: &str) -> String {
    let lines = source.lines().map(str::trim_start);
    let lines = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    Vec::from_iter(lines.map(|line| line.strip_prefix(' ').unwrap_or(line))).join("\n")
}

/// Returns the code blocks whose opening fence ends with `tag`.
fn blocks(page: &str, tag: &str) -> Vec<String> {
    let path = format!("../../{page}");
    println!("cargo::rerun-if-changed={path}");
    let mut text = fs::read_to_string(path).unwrap();
    if Path::new(page).extension().is_some_and(|kind| kind == "rs") {
        text = rustdoc(&text);
    }
    let blocks = text.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .filter(|(tags, _)| tags.ends_with(tag))
        .map(|(_, code)| code.to_owned())
        .collect()
}

fn block_with(page: &str, text: &str) -> String {
    let block = blocks(page, "rust").into_iter().find(|code| code.contains(text));
    block.unwrap_or_else(|| panic!("{page} has no sample with {text}"))
}

fn functions(pages: &[&str], name: &str, replacements: &[Replacement]) {
    let code_of = |page: &&str| match page.strip_prefix("examples/") {
        Some(file) => example_code(file.trim_end_matches(".rs")),
        None => blocks(page, "rust").concat(),
    };
    let code: String = pages.iter().map(code_of).collect();
    // The blocks share one module, so each import may appear only once.
    let mut lines = Vec::new();
    for line in code.lines() {
        if !line.starts_with("use ") || !lines.contains(&line) {
            lines.push(line);
        }
    }
    write(name, lines.join("\n"), replacements);
}

fn programs(page: &str, names: &[(&str, &[Replacement])]) {
    let programs = blocks(page, "no_run");
    assert_eq!(
        programs.len(),
        names.len(),
        "each program of {page} needs a name here"
    );
    for (code, (name, replacements)) in programs.into_iter().zip(names) {
        write(name, code, replacements);
    }
}

fn write(name: &str, mut code: String, replacements: &[(&str, &str)]) {
    for (old, new) in replacements {
        assert_eq!(code.matches(old).count(), 1, "{name} must have this once: {old}");
        code = code.replace(old, new);
    }
    assert!(
        !code.contains("redis://"),
        "{name} would reach a server that is not the test's"
    );
    let file = Path::new(&env::var_os("OUT_DIR").unwrap()).join(format!("{name}.rs"));
    fs::write(file, code).unwrap();
}
