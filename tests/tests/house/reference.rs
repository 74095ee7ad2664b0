//! The reference pages list what the code has.

use std::fs;

use quire_protocol::topic_config::{KEYS, TopicConfig};
use quire_tests::repository::{root, shipped_files};

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect(path)
}

#[test]
fn the_manual_has_each_topic_setting_with_its_default() {
    let page = read("docs/topic-settings.md");
    let rows: Vec<_> = page.lines().filter(|line| line.starts_with("| `")).collect();
    let expected: Vec<_> = KEYS
        .iter()
        .zip(TopicConfig::default().entries())
        .map(|(key, (name, default))| format!("| `{name}` | `{default}` | {} |", key.doc))
        .collect();
    assert!(rows == expected, "the rows of docs/topic-settings.md must be:\n{}", expected.join("\n"));
}

#[test]
fn the_format_has_each_control_request() {
    let (page, schema) = (read("protocol/FORMAT.md"), read("protocol/proto/control.proto"));
    let body = schema.lines().skip_while(|line| *line != "message Request {").take_while(|line| *line != "}");
    let requests: Vec<_> = body.filter_map(|line| line.strip_suffix(';')?.split_once(" = ")).collect();
    assert!(!requests.is_empty(), "control.proto has no requests");
    for (field, number) in requests {
        let name = field.rsplit(' ').next().expect("a field has a name").replace('_', " ");
        let row = format!("| {name} | {number} |");
        assert!(page.contains(&row), "protocol/FORMAT.md lacks the row {row}");
    }
}

#[test]
fn the_format_has_each_small_file() {
    let page = read("broker/storage/FORMAT.md");
    let mut count = 0;
    for file in shipped_files("broker/") {
        for (_, line) in file.code_lines() {
            let Some((_, rest)) = line.split_once("magic: *b\"") else { continue };
            let magic = rest.split('"').next().unwrap_or_default();
            assert!(page.contains(&format!("`{magic}`")), "broker/storage/FORMAT.md lacks {magic}");
            count += 1;
        }
    }
    assert!(count > 0, "no format was found");
}
