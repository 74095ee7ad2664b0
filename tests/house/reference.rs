//! The reference pages match the code.

use std::collections::BTreeMap;

use quire_protocol::ErrorCode;
use quire_protocol::topic_config::{Effect, SETTINGS, TopicConfig, TopicConfigError, parsed_settings};
use quire_tests::repository::shipped_files;

use crate::generated::{assert_generated, read, table};

#[test]
fn the_manual_has_each_topic_setting() {
    let defaults = TopicConfig::default();
    let rows = parsed_settings().zip(defaults.entries()).map(|(key, (name, default))| {
        // The controller overrides this default when it creates a topic.
        let replicated =
            if name == "min.insync.replicas" { "`2` with three or more replicas, otherwise " } else { "" };
        [format!("`{name}`"), format!("{replicated}`{default}`"), accepted_values(name), key.doc.to_owned()]
    });
    let settings = table(["setting", "default", "values", "meaning"], rows);
    assert_generated("docs/topic-settings.md", "settings", &settings);
    let rows = SETTINGS
        .iter()
        .filter(|key| key.effect == Effect::Archive)
        .map(|key| [format!("`{}`", key.name), format!("`{}`", key.default_value()), key.doc.to_owned()]);
    assert_generated(
        "docs/topic-settings.md",
        "archive settings",
        &table(["setting", "default", "meaning"], rows),
    );
    let inert: Vec<_> = SETTINGS
        .iter()
        .filter(|key| matches!(key.effect, Effect::None | Effect::Throttle))
        .map(|key| format!("`{}`", key.name))
        .collect();
    assert_generated("docs/topic-settings.md", "settings without effect", &(inert.join(",\n") + ".\n"));
}

/// The valid values of a setting, from the error for an invalid one.
fn accepted_values(name: &str) -> String {
    match TopicConfig::with_overrides(&BTreeMap::from([(name.to_owned(), String::new())])) {
        Err(TopicConfigError::Value { expected, .. }) => {
            let range = expected.split_once("a whole number ").map_or(expected.as_str(), |(_, range)| range);
            range.trim_start_matches("of ").trim_start_matches("from ").replace(" for no limit", "")
        }
        other => panic!("{name} accepts an empty value: {other:?}"),
    }
}

#[test]
fn the_manual_has_each_error_code() {
    let rows = ErrorCode::ALL.iter().map(|code| {
        let retriable = if code.is_retriable() { "yes" } else { "no" };
        let unknown = if code.is_outcome_unknown() { ", outcome unknown" } else { "" };
        let (number, name) = (code.number().to_string(), format!("`{}`", code.name()));
        [number, name, format!("{retriable}{unknown}"), code.advice().to_owned()]
    });
    assert_generated("docs/errors.md", "codes", &table(["number", "name", "retriable", "what to do"], rows));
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
