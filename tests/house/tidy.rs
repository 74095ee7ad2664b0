//! Checks coding conventions. CONTRIBUTING.md gives the reasons.

use std::fs;

use quire_protocol::limits;
use quire_tests::repository::{
    SourceFile, repo_root, rust_files, shipped_files, tracked_files, tracked_paths,
};

const FILE_LINES_MAX: usize = 900;
const LINE_CHARS_MAX: usize = 140;
const CRATE_FOLDERS: &[&str] = &[
    "protocol/",
    "broker/engine/",
    "broker/storage/",
    "broker/archive/",
    "broker/base/",
    "broker/kafka/",
    "broker/host/",
    "broker/shard/",
    "broker/node/",
    "broker/peers/",
    "broker/cluster/",
    "broker/services/",
    "broker/handlers/",
    "broker/kafka-listener/",
    "broker/native-listener/",
    "broker/",
    "client/",
    "client/testing/",
    "tools/",
    "tools/admin/",
    "tools/records/",
    "tools/serve/",
    "tools/command/",
    "tools/schema/",
    "tools/html/",
    "tools/console/",
    "tools/checker/",
    "tools/drill/",
    "tools/bench/",
    "benches/",
    "tests/simulator/",
    "tests/libraries/embedded/",
];

const ROOT_ENTRIES: &[&str] = &[
    ".cargo",
    ".ci",
    ".config",
    ".dockerignore",
    ".gitattributes",
    ".github",
    ".gitignore",
    ".python-version",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "benches",
    "broker",
    "client",
    "clippy.toml",
    "config",
    "deny.toml",
    "docs",
    "protocol",
    "rust-toolchain.toml",
    "rustfmt.toml",
    "tests",
    "tools",
];

/// Fails with all violations at once.
fn assert_none(rule: &str, breaches: Vec<String>) {
    assert!(breaches.is_empty(), "{rule}:\n  {}", breaches.join("\n  "));
}

/// `path:line: text` of every code line for which `is_breach` holds.
fn violating_lines(files: &[SourceFile], is_breach: impl Fn(&str) -> bool) -> Vec<String> {
    let in_file = |file: &SourceFile| {
        let found = file.code_lines().filter(|(_, line)| is_breach(line));
        found.map(|(number, line)| format!("{}:{number}: {}", file.path, line.trim())).collect::<Vec<_>>()
    };
    files.iter().flat_map(in_file).collect()
}

/// Rust files of the crates that users get.
fn shipped_sources() -> Vec<SourceFile> {
    let is_product =
        |file: &SourceFile| !file.path.starts_with("tests/") && !file.path.starts_with("benches/");
    shipped_files("").into_iter().filter(is_product).collect()
}

/// Whether `line` contains `word` as a whole identifier.
fn has_word(line: &str, word: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        let after = line[at + word.len()..].chars().next();
        !before.is_some_and(is_name) && !after.is_some_and(is_name)
    })
}

#[test]
fn root_has_only_known_entries() {
    let top = |path: &String| path.split('/').next().unwrap_or_default().to_owned();
    let unknown =
        tracked_paths().iter().map(top).filter(|name| !ROOT_ENTRIES.contains(&name.as_str())).collect();
    assert_none("a new name at the top needs a reason in ARCHITECTURE.md", unknown);
}

#[test]
fn files_stay_within_the_line_limit() {
    let is_long = |file: &SourceFile| file.text.lines().count() > FILE_LINES_MAX;
    let long = rust_files("").into_iter().filter(is_long).map(|file| file.path).collect();
    assert_none("split these files: one main idea each", long);
}

/// rustfmt breaks neither strings, comments nor most macros, and leaves the code around a long string unformatted.
#[test]
fn lines_stay_within_the_width_limit() {
    let mut wide = Vec::new();
    for file in rust_files("") {
        let lines = (1..).zip(file.text.lines()).filter(|(_, line)| line.chars().count() > LINE_CHARS_MAX);
        wide.extend(lines.map(|(number, _)| format!("{}:{number}", file.path)));
    }
    assert_none("break these lines; a string continues on the next line after a backslash", wide);
}

#[test]
fn unsafe_code_is_only_in_allowed_files() {
    let allowed = ["broker/storage/src/mmap.rs", "tests/libraries/processes/power_loss.rs"];
    let files: Vec<_> =
        rust_files("").into_iter().filter(|file| !allowed.contains(&file.path.as_str())).collect();
    let is_unsafe = |line: &str| {
        let code = line.split("//").next().unwrap_or_default();
        has_word(code, "unsafe") && !code.contains('"')
    };
    assert_none("unsafe belongs into broker/storage/src/mmap.rs", violating_lines(&files, is_unsafe));

    let roots = rust_files("").into_iter().filter(|file| {
        CRATE_FOLDERS.iter().any(|folder| {
            file.path == format!("{folder}src/lib.rs") || file.path == format!("{folder}src/main.rs")
        })
    });
    let open = roots
        .filter(|file| !file.text.contains("#![forbid(unsafe_code)]"))
        .filter(|file| file.path != "broker/storage/src/lib.rs");
    assert_none("these crates do not forbid unsafe code", open.map(|file| file.path).collect());
}

/// This finds only the calls that name the B-tree on the same line. `.ci/dist` prints the size of the binary, which shows the rest.
#[test]
fn b_trees_are_built_without_a_sort() {
    let mut files = shipped_sources();
    // quire-schema does not depend on quire-protocol, which has the methods.
    files.retain(|file| !file.path.starts_with("tools/schema/"));
    let sorts = |line: &str| {
        let is_collected = line.contains(": BTree") && line.contains("let ") && line.ends_with(".collect();");
        is_collected
            || ["collect::<BTree", "BTreeMap::from", "BTreeSet::from"].iter().any(|call| line.contains(call))
    };
    assert_none(
        "use collect_map or collect_set of quire_protocol::CollectBTree",
        violating_lines(&files, sorts),
    );
}

#[test]
fn file_access_goes_through_the_disk_trait() {
    let is_file_access = |line: &str| {
        [
            "std::fs",
            "tokio::fs",
            "fs::File",
            "File::open",
            "File::create",
            "OpenOptions",
            "memmap2",
            "rustix::fs",
        ]
        .iter()
        .any(|access| line.contains(access))
    };
    let storage: Vec<_> = shipped_files("broker/storage/src/")
        .into_iter()
        .filter(|file| {
            !["/disk/os.rs", "/disk/direct.rs", "/disk/system.rs", "/mmap.rs"]
                .iter()
                .any(|name| file.path.ends_with(name))
        })
        .collect();
    assert_none("storage reaches files through trait Disk", violating_lines(&storage, is_file_access));

    // Process statistics and the table of sockets are not stored data.
    let own_files = [
        "broker/node/src/config/",
        "broker/node/src/tls/",
        "broker/node/src/process.rs",
        "broker/base/src/cgroup.rs",
        "broker/base/src/socket_owner.rs",
        "broker/base/src/whole_file.rs",
    ];
    let is_above_storage =
        |path: &str| !["broker/storage/", "broker/archive/"].iter().any(|folder| path.starts_with(folder));
    let mut broker = shipped_files("broker/");
    broker.retain(|file| {
        is_above_storage(&file.path) && !own_files.iter().any(|allowed| file.path.starts_with(allowed))
    });
    assert_none("the broker reaches files through storage", violating_lines(&broker, is_file_access));
}

#[test]
fn engine_is_deterministic_and_does_no_io() {
    let forbidden = [
        "tokio",
        "std::fs",
        "std::net",
        "std::thread",
        "std::process",
        "Instant",
        "SystemTime",
        "HashMap",
        "HashSet",
        "RandomState",
        "async",
        "println!",
    ];
    let is_breach =
        |line: &str| forbidden.iter().any(|word| has_word(line, word) || line.contains(&format!("{word}::")));
    assert_none(
        "the engine takes time and input and gives back actions",
        violating_lines(&shipped_files("broker/engine/src/"), is_breach),
    );
}

#[test]
fn the_protocol_is_pure() {
    let forbidden = ["tokio", "quinn", "std::fs", "std::net", "std::thread", "Instant", "SystemTime"];
    let is_breach = |line: &str| forbidden.iter().any(|word| has_word(line, word));
    assert_none(
        "the protocol is bytes and their meaning",
        violating_lines(&shipped_files("protocol/src/"), is_breach),
    );
}

#[test]
fn schemas_use_no_network_and_read_files_in_one_place() {
    let mut files = shipped_files("tools/schema/src/");
    assert_none("schemas use no network", violating_lines(&files, |line| has_word(line, "std::net")));
    files.retain(|file| file.path != "tools/schema/src/files.rs");
    assert_none("schemas are read through files.rs", violating_lines(&files, |line| has_word(line, "fs")));
}

#[test]
fn shipped_code_has_no_unwrap() {
    let is_unwrap = |line: &str| line.contains(".unwrap()") || line.contains(".unwrap_err()");
    assert_none("handle it, or expect() with the invariant", violating_lines(&shipped_sources(), is_unwrap));
}

/// Between the release of a port and its use, the system can give it to another socket.
#[test]
fn no_port_is_released_and_bound_later() {
    // The broker picks another port if this one is taken.
    let retries = "broker/peers/src/peers/port.rs";
    let keeps_only_address = |statement: &str| {
        let after_bind = statement.split_once(concat!("::bi", "nd(")).map(|(_, rest)| rest);
        after_bind.is_some_and(|rest| rest.contains(".local_addr()") && !rest.contains('{'))
    };
    let probes =
        |file: &SourceFile| file.path != retries && file.text.split([';', '}']).any(keeps_only_address);
    let probing = rust_files("").into_iter().filter(probes).map(|file| file.path).collect();
    assert_none("keep the socket, or reserve the port with tools/drill/src/ports.rs", probing);
}

#[test]
fn nothing_unfinished_is_left_behind() {
    let words = ["todo!", "unimplemented!", "dbg!"];
    let is_breach = |line: &str| words.iter().any(|word| line.contains(word) && !line.contains('"'));
    assert_none("finish it", violating_lines(&shipped_sources(), is_breach));
    let marks = [concat!("FIX", "ME"), concat!("XX", "X:"), concat!("HA", "CK")];
    let marked = tracked_files().into_iter().filter(|file| marks.iter().any(|mark| file.text.contains(mark)));
    assert_none("say what is known, or mend it", marked.map(|file| file.path).collect());
}

#[test]
fn no_path_of_one_machine_is_written_down() {
    let paths = [concat!("/wo", "rk/"), concat!("/ro", "ot/"), concat!("/ho", "me/"), concat!("/Us", "ers/")];
    let mut found = Vec::new();
    for file in tracked_files().iter().filter(|file| file.path != "Cargo.lock") {
        for (number, line) in file.text.lines().enumerate() {
            if paths.iter().any(|path| line.contains(path)) {
                found.push(format!("{}:{}: {}", file.path, number + 1, line.trim()));
            }
        }
    }
    assert_none("paths are relative, or come from the environment", found);
}

#[test]
fn every_module_has_a_doc_comment() {
    let lacks_doc = |file: &SourceFile| {
        let first = file.text.lines().find(|line| !line.trim().is_empty() && !line.starts_with("#!"));
        !first.is_some_and(|line| line.starts_with("//!"))
    };
    let undocumented = shipped_sources().into_iter().filter(lacks_doc).map(|file| file.path).collect();
    assert_none("open the module with a //! that says its idea", undocumented);
}

#[test]
fn every_limit_is_in_use() {
    let file = fs::read_to_string(repo_root().join("protocol/src/limits.rs")).expect("limits.rs");
    let names: Vec<_> = file
        .lines()
        .filter_map(|line| line.strip_prefix("pub const ")?.split(':').next().map(str::to_owned))
        .collect();
    assert!(names.len() > 30 && names.contains(&"BATCH_BYTES_MAX".to_owned()), "limits were found");
    let used: Vec<_> =
        shipped_sources().into_iter().filter(|source| source.path != "protocol/src/limits.rs").collect();
    let lines = used.iter().flat_map(SourceFile::code_lines);
    let words: std::collections::HashSet<_> =
        lines.flat_map(|(_, line)| line.split(|c: char| !c.is_alphanumeric() && c != '_')).collect();
    let unused = names.into_iter().filter(|name| !words.contains(name.as_str())).collect();
    assert_none("a limit that nothing obeys is a promise not kept", unused);
}

#[test]
fn the_format_states_the_limits_that_hold() {
    let format = fs::read_to_string(repo_root().join("protocol/FORMAT.md")).expect("FORMAT.md");
    let stated = [
        (limits::BATCH_BYTES_MAX, 16 << 20, "at most 16 MiB"),
        (limits::BATCH_RECORDS_MAX, 1_000_000, "1 to 1,000,000"),
        (limits::BATCH_DECOMPRESSED_BYTES_MAX, 1 << 30, "at most 1 GiB"),
        (limits::DECOMPRESSION_BUFFER_BYTES_MAX, 64 << 20, "at most 64 MiB"),
        (limits::RECORD_HEADERS_MAX, 1_000_000, "at most 1,000,000"),
        (limits::RPC_BYTES_MAX, 4 << 20, "at most 4 MiB"),
        (limits::HELLO_BYTES_MAX, 4096, "4,096 bytes"),
        (limits::RPC_REQUEST_ITEMS_MAX, 16_384, "at most 16,384 fields"),
        (limits::ERROR_TEXT_BYTES_MAX, 1024, "`u16`, at most 1,024"),
    ];
    for (limit, value, text) in stated {
        assert_eq!(limit, value, "FORMAT.md says \"{text}\"");
        assert!(format.contains(text), "FORMAT.md no longer says \"{text}\"");
    }
}

/// These calls leave a new file's permissions to the umask. `quire_command::private` and storage's `Disk` create private files.
#[test]
fn files_with_records_or_credentials_are_private() {
    // These write neither, or only in tests.
    let public = [
        "broker/storage/src/disk/system.rs",
        "tools/bench/src/html/mod.rs",
        "tools/command/src/schema/settings.rs",
        "tools/drill/src/",
        "tools/serve/src/kubernetes.rs",
        "tools/src/man_pages.rs",
    ];
    let mut files = shipped_sources();
    files.retain(|file| !public.iter().any(|path| file.path.starts_with(path)));
    let calls =
        ["fs::write(", "fs::copy(", "fs::create_dir", "File::create", "tempfile::tempdir", "TempDir::new"];
    let is_open = |line: &str| calls.iter().any(|call| line.contains(call));
    assert_none("create private files and folders", violating_lines(&files, is_open));
}
