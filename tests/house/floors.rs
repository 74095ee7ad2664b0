//! Checks the layering of the broker's modules (ARCHITECTURE.md).

use std::collections::BTreeSet;

use quire_tests::repository::{SourceFile, shipped_files};

const BROKER_SOURCES: &str = "broker/src/";

/// The layers, from top to bottom. A module imports only lower layers. Unlisted modules are the lowest.
const MODULE_LAYERS: &[&[&str]] = &[
    &["lib", "catalog", "kafka_probe", "kubernetes", "recovery"],
    &["running"],
    &["listeners"],
    &["handlers"],
    &["mirror", "share"],
    &["key_layouts"],
    &["archive"],
    &["restore_point"],
    &["audit", "elections", "rebuild", "transactions"],
    &["cluster"],
    &["coordinator", "oauth", "replication", "status", "traces", "usage"],
    &["raft"],
    &["peers"],
    &["config"],
    &["tls"],
    &["net"],
];

/// Crates and modules (`control` holds the protobuf messages of clients), and the parts that may name them.
const RESTRICTED_IMPORTS: &[(&str, &[&str])] = &[
    ("quinn", &["running", "listeners/native", "cluster/join", "peers", "replication", "tls", "net"]),
    ("axum", &["listeners/http"]),
    ("openraft", &["raft"]),
    ("control", &["listeners/native"]),
];

/// The listeners that serve clients, and the code that they must leave to `handlers`: permission checks, and access to partitions,
/// coordinators and the metadata log. The texts are compared without white space.
const CLIENT_LISTENERS: [&str; 2] = ["broker/src/listeners/kafka/", "broker/src/listeners/native/"];
const HANDLER_ONLY_CODE: &[&str] = &[
    "context.partitions",
    "features.coordinators",
    "features.transactions",
    "cluster.metadata",
    "cluster.peers",
    "context.metadata",
    "context.topic_changes",
    "letContext{",
    "letFeatures{",
    "PartitionHandle",
    "quire_storage::Log",
    ".is_allowed(",
    ".acls(",
];

fn layer_of(part: &str) -> usize {
    MODULE_LAYERS.iter().position(|parts| parts.contains(&part)).unwrap_or(MODULE_LAYERS.len())
}

/// The part of the broker that a file belongs to.
fn module_of(file: &SourceFile) -> &str {
    let path = file.path.trim_start_matches(BROKER_SOURCES).trim_end_matches(".rs");
    path.split('/').next().unwrap_or(path)
}

/// The parts that a line names after `crate::`. Items of the crate's root belong to `lib`.
fn imported_modules(line: &str) -> impl Iterator<Item = &str> {
    let paths = line.split("crate::").skip(1).flat_map(|after| match after.strip_prefix('{') {
        Some(list) => list.split(", ").collect(),
        None => vec![after],
    });
    paths.filter_map(|path| {
        let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
        Some(if name.starts_with(char::is_uppercase) { "lib" } else { name })
    })
}

#[test]
fn modules_import_only_lower_layers() {
    let mut found = BTreeSet::new();
    for file in &shipped_files(BROKER_SOURCES) {
        let path = file.path.trim_start_matches(BROKER_SOURCES);
        let from = module_of(file);
        for (_, line) in file.code_lines() {
            for to in imported_modules(line).filter(|to| *to != from) {
                let is_down = layer_of(to) > layer_of(from)
                    || layer_of(from) == MODULE_LAYERS.len() && layer_of(to) == MODULE_LAYERS.len();
                if !is_down {
                    found.insert((path.to_owned(), to.to_owned()));
                }
            }
            for (name, places) in RESTRICTED_IMPORTS {
                if line.contains(&format!("{name}::")) && !places.iter().any(|place| path.starts_with(place))
                {
                    found.insert((path.to_owned(), (*name).to_owned()));
                }
            }
        }
    }
    assert!(
        found.is_empty(),
        "these import what stands above them, or a crate that is not theirs: {found:#?}"
    );
}

/// The handlers that may reach the controller or a coordinator directly. They record the change, or make none for a client.
const AUDITING_HANDLERS: &[(&str, &[&str])] = &[
    (".propose(", &["audit/mod.rs", "topics.rs", "login.rs", "users.rs"]),
    // `groups.rs` records what it sends through `kept_positions.rs`.
    ("coordinators.send", &["groups.rs", "kept_positions.rs", "group_gaps/mod.rs"]),
];

#[test]
fn handlers_make_changes_through_the_audit_log() {
    let mut found = Vec::new();
    for file in shipped_files("broker/src/handlers/") {
        let code: String = file.code_lines().flat_map(|(_, line)| line.split_whitespace()).collect();
        let name = file.path.trim_start_matches("broker/src/handlers/");
        let used =
            AUDITING_HANDLERS.iter().filter(|(call, files)| code.contains(call) && !files.contains(&name));
        found.extend(used.map(|(call, _)| (file.path.clone(), call)));
    }
    assert!(found.is_empty(), "these handlers must use audit::propose or topics::propose: {found:#?}");
}

#[test]
fn listeners_use_authorized_handles_only() {
    let mut found = Vec::new();
    for file in CLIENT_LISTENERS.into_iter().flat_map(shipped_files) {
        // Without white space, because a chain of fields may span lines.
        let code: String = file.code_lines().flat_map(|(_, line)| line.split_whitespace()).collect();
        let used = HANDLER_ONLY_CODE.iter().filter(|text| code.contains(**text));
        found.extend(used.map(|text| (file.path.clone(), text)));
    }
    assert!(found.is_empty(), "these listeners bypass the handlers' authorization: {found:#?}");
}
