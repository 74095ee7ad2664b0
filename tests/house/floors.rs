//! Checks the rules for the broker's code that the borders of its crates do not enforce (ARCHITECTURE.md).

use quire_tests::repository::shipped_files;

use crate::layering::{Floors, assert_floors};

const HANDLERS: &str = "broker/handlers/src/";

const BROKER_FLOORS: Floors<'_> = &[&["lib", "kubernetes"], &["running"], &["http"]];

const SERVICE_FLOORS: Floors<'_> = &[
    &["lib"],
    &["mirror", "share"],
    &["key_layouts"],
    &["archive"],
    &["restore_point"],
    &["audit", "elections", "rebuild", "transactions"],
    &["metrics"],
];

const CLUSTER_FLOORS: Floors<'_> =
    &[&["lib"], &["catalog", "recovery"], &["cluster"], &["status"], &["raft"]];

const PEER_FLOORS: Floors<'_> =
    &[&["lib"], &["certificates", "coordinator", "replication", "usage"], &["peers"], &["producer_ids"]];

const NODE_FLOORS: Floors<'_> = &[
    &["lib"],
    &["kafka_probe", "mirror_source", "oauth", "traces"],
    &["config"],
    &["tls"],
    &["net"],
    &["findings", "progress"],
    &[
        "descriptors",
        "directory_mark",
        "health_checks",
        "identity",
        "process",
        "shutdown",
        "slots",
        "watchdog",
    ],
];

/// The broker's crates above the shard.
const UPPER_CRATES: &[&str] = &[
    "broker/node/",
    "broker/peers/",
    "broker/cluster/",
    "broker/services/",
    "broker/handlers/",
    "broker/kafka-listener/",
    "broker/native-listener/",
    "broker/src/",
];

/// Crates and modules, and the folders that may name them. `control` holds the Protobuf messages of clients.
const RESTRICTED_IMPORTS: &[(&str, &[&str])] = &[
    (
        "quinn::",
        &[
            "broker/node/src/net/",
            "broker/node/src/tls/",
            "broker/peers/src/peers/",
            "broker/peers/src/replication/",
            "broker/cluster/src/cluster/join/",
            "broker/native-listener/",
        ],
    ),
    ("axum::", &["broker/src/http/"]),
    ("openraft::", &["broker/cluster/src/raft/"]),
    ("control::", &["broker/native-listener/"]),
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
fn modules_import_only_lower_floors() {
    assert_floors("broker/src/", BROKER_FLOORS);
    assert_floors("broker/services/src/", SERVICE_FLOORS);
    assert_floors("broker/cluster/src/", CLUSTER_FLOORS);
    assert_floors("broker/peers/src/", PEER_FLOORS);
    assert_floors("broker/node/src/", NODE_FLOORS);
}

/// A manifest gives a dependency to a whole crate, so it cannot hold this rule.
#[test]
fn restricted_imports_stay_in_their_folders() {
    let mut found = Vec::new();
    for file in UPPER_CRATES.iter().copied().flat_map(shipped_files) {
        for (name, folders) in RESTRICTED_IMPORTS {
            let is_allowed = folders.iter().any(|folder| file.path.starts_with(folder));
            if !is_allowed && file.code_lines().any(|(_, line)| line.contains(name)) {
                found.push(format!("{} names {name}", file.path));
            }
        }
    }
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
