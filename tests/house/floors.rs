//! Checks the rules for the broker's code that the borders of its crates do not enforce (ARCHITECTURE.md).

use quire_tests::repository::shipped_files;

use crate::layering::{Floors, assert_floors};

const HANDLERS: &str = "broker/handlers/src/";

const SERVICE_FLOORS: Floors<'_> = &[
    &["lib"],
    &["mirror", "share"],
    &["key_layouts"],
    &["archive"],
    &["restore_point"],
    &["audit", "elections", "rebuild", "transactions"],
    &["metrics"],
];

/// The listeners that serve clients, and the code that they must leave to `handlers`: permission checks, and access to partitions,
/// coordinators and the metadata log. The texts are compared without white space.
const CLIENT_LISTENERS: [&str; 2] = ["broker/kafka-listener/src/", "broker/native-listener/src/"];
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

#[test]
fn services_import_only_lower_floors() {
    assert_floors("broker/services/src/", SERVICE_FLOORS);
}

/// `control` holds the Protobuf messages of clients, in a crate that every part depends on.
#[test]
fn only_the_native_listener_names_the_messages_of_clients() {
    let parts = ["node/", "peers/", "cluster/", "services/", "handlers/", "kafka-listener/", "src/"];
    let files = parts.into_iter().flat_map(|part| shipped_files(&format!("broker/{part}")));
    let naming = files.filter(|file| file.code_lines().any(|(_, line)| line.contains("control::")));
    let found: Vec<_> = naming.map(|file| file.path).collect();
    assert!(found.is_empty(), "these must take plain values: {found:#?}");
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
    for file in shipped_files(HANDLERS) {
        let code: String = file.code_lines().flat_map(|(_, line)| line.split_whitespace()).collect();
        let name = file.path.trim_start_matches(HANDLERS);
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
