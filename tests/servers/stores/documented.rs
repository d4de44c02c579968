//! The page about stores shows each tested file word for word, or links to it.

use std::fs;

#[test]
fn documented_snippets_match_tested_code() {
    let root = common::root();
    let page = fs::read_to_string(root.join("docs/reference/stores.md")).unwrap();
    let mut shown = 0;
    for entry in fs::read_dir(root.join("examples/stores")).unwrap() {
        let path = entry.unwrap().path();
        let kind = path.extension().unwrap().to_str().unwrap();
        if matches!(kind, "sql" | "lua" | "sh") {
            let name = path.file_name().unwrap().to_str().unwrap();
            let text = fs::read_to_string(&path).unwrap();
            let is_shown = page.contains(&format!("```{kind}\n{text}```"));
            let is_linked = page.contains(&format!("](../../examples/stores/{name})"));
            assert!(
                is_shown || is_linked,
                "docs/reference/stores.md neither shows {name} as it is nor links to it"
            );
            shown += usize::from(is_shown);
        }
    }
    // A link must not excuse a block that differs from its file.
    let blocks = ["```sql\n", "```lua\n", "```sh\n"].map(|start| page.matches(start).count());
    assert_eq!(shown, blocks.iter().sum::<usize>());
    assert!(shown > 0);
}
