//! Checks crate dependencies against ARCHITECTURE.md and deny.toml.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use quire_tests::repository::repo_root;
use toml::{Table, Value};

/// A crate's allowed and forbidden dependencies, apart from dev-dependencies.
struct CrateRules {
    folder: &'static str,
    may_use: &'static [&'static str],
    may_not_touch: &'static [&'static str],
}

const ASYNC_AND_NETWORK: &[&str] =
    &["tokio", "quinn", "rustls", "axum", "futures-util", "socket2", "memmap2", "rustix"];

const FORBIDDEN_IN_TOOLS: &[&str] = &["memmap2", "quinn", "rustls"];

/// These crates may use everything.
const UNPUBLISHED: [&str; 3] = ["tests", "tests/libraries/embedded", "benches"];

const CRATE_RULES: &[CrateRules] = &[
    CrateRules { folder: "protocol", may_use: &[], may_not_touch: ASYNC_AND_NETWORK },
    CrateRules {
        folder: "protocol/transport",
        may_use: &["quire-protocol"],
        may_not_touch: &["socket2", "memmap2"],
    },
    CrateRules {
        folder: "broker/engine",
        may_use: &["quire-protocol"],
        may_not_touch: &[
            "tokio",
            "quinn",
            "rustls",
            "axum",
            "memmap2",
            "rustix",
            "tempfile",
            "rand",
            "getrandom",
        ],
    },
    CrateRules {
        folder: "broker/storage",
        may_use: &["quire-protocol"],
        may_not_touch: &["tokio", "quinn", "rustls", "axum", "futures-util"],
    },
    CrateRules {
        folder: "broker/archive",
        may_use: &["quire-protocol", "quire-storage"],
        may_not_touch: &["quinn", "axum", "memmap2", "rand", "getrandom"],
    },
    CrateRules {
        folder: "broker/base",
        may_use: &["quire-protocol", "quire-transport"],
        may_not_touch: &["memmap2", "axum", "quinn"],
    },
    CrateRules {
        folder: "broker/kafka",
        may_use: &["quire-protocol", "quire-engine", "quire-base"],
        may_not_touch: &["memmap2", "axum", "quinn"],
    },
    CrateRules {
        folder: "broker/host",
        may_use: &["quire-protocol", "quire-engine", "quire-archive"],
        may_not_touch: &["memmap2", "axum", "quinn", "rustls", "openraft"],
    },
    CrateRules {
        folder: "broker/shard",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-storage",
            "quire-archive",
            "quire-base",
            "quire-host",
        ],
        may_not_touch: &["memmap2", "axum", "quinn", "rustls", "openraft"],
    },
    CrateRules {
        folder: "broker/node",
        may_use: &[
            "quire-protocol",
            "quire-transport",
            "quire-engine",
            "quire-storage",
            "quire-archive",
            "quire-base",
            "quire-kafka",
        ],
        may_not_touch: &["memmap2", "axum", "openraft"],
    },
    CrateRules {
        folder: "broker/peers",
        may_use: &[
            "quire-protocol",
            "quire-transport",
            "quire-engine",
            "quire-storage",
            "quire-base",
            "quire-host",
            "quire-shard",
            "quire-node",
        ],
        may_not_touch: &["memmap2", "axum", "openraft"],
    },
    CrateRules {
        folder: "broker/cluster",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-storage",
            "quire-base",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-peers",
        ],
        may_not_touch: &["memmap2", "axum"],
    },
    CrateRules {
        folder: "broker/services",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-storage",
            "quire-archive",
            "quire-base",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-peers",
            "quire-cluster",
        ],
        may_not_touch: &["memmap2", "axum", "quinn", "openraft"],
    },
    CrateRules {
        folder: "broker/handlers",
        may_use: &[
            "quire-protocol",
            "quire-transport",
            "quire-engine",
            "quire-storage",
            "quire-archive",
            "quire-base",
            "quire-kafka",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-peers",
            "quire-cluster",
            "quire-services",
        ],
        may_not_touch: &["memmap2", "axum", "quinn", "openraft", "kafka-protocol"],
    },
    CrateRules {
        folder: "broker/kafka-listener",
        may_use: &[
            "quire-protocol",
            "quire-transport",
            "quire-engine",
            "quire-storage",
            "quire-base",
            "quire-kafka",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-cluster",
            "quire-services",
            "quire-handlers",
        ],
        may_not_touch: &["memmap2", "axum", "quinn", "openraft"],
    },
    CrateRules {
        folder: "broker/native-listener",
        may_use: &[
            "quire-protocol",
            "quire-transport",
            "quire-engine",
            "quire-base",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-peers",
            "quire-services",
            "quire-handlers",
        ],
        may_not_touch: &["memmap2", "axum", "openraft"],
    },
    CrateRules {
        folder: "broker",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-storage",
            "quire-base",
            "quire-host",
            "quire-shard",
            "quire-node",
            "quire-peers",
            "quire-cluster",
            "quire-services",
            "quire-handlers",
            "quire-kafka-listener",
            "quire-native-listener",
        ],
        may_not_touch: &["memmap2", "openraft"],
    },
    CrateRules {
        folder: "client",
        may_use: &["quire-protocol", "quire-transport"],
        may_not_touch: &["memmap2", "axum"],
    },
    CrateRules {
        folder: "client/testing",
        may_use: &["quire-broker", "quire-client"],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules { folder: "tools/schema", may_use: &[], may_not_touch: ASYNC_AND_NETWORK },
    CrateRules {
        folder: "tools/command",
        may_use: &["quire-schema", "quire-protocol", "quire-storage", "quire-base", "quire-client"],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules { folder: "tools/html", may_use: &["quire-protocol"], may_not_touch: ASYNC_AND_NETWORK },
    CrateRules {
        folder: "tools/console",
        may_use: &["quire-protocol", "quire-base", "quire-client", "quire-command", "quire-html"],
        // It uses rustls to serve HTTPS.
        may_not_touch: &["memmap2", "quinn"],
    },
    CrateRules { folder: "tools/checker", may_use: &["quire-protocol"], may_not_touch: ASYNC_AND_NETWORK },
    CrateRules {
        folder: "tools/drill",
        may_use: &["quire-protocol", "quire-storage", "quire-checker", "quire-client", "quire-command"],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tools/bench",
        may_use: &[
            "quire-protocol",
            "quire-storage",
            "quire-base",
            "quire-client",
            "quire-command",
            "quire-drill",
            "quire-html",
            "quire-kafka",
        ],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tools/admin",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-archive",
            "quire-base",
            "quire-node",
            "quire-client",
            "quire-command",
        ],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tools/records",
        may_use: &[
            "quire-protocol",
            "quire-storage",
            "quire-node",
            "quire-cluster",
            "quire-client",
            "quire-command",
            "quire-admin",
        ],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tools/serve",
        may_use: &[
            "quire-protocol",
            "quire-storage",
            "quire-archive",
            "quire-base",
            "quire-node",
            "quire-cluster",
            "quire-broker",
            "quire-client",
            "quire-command",
            "quire-admin",
            "quire-console",
            "quire-drill",
            "quire-bench",
        ],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tools",
        may_use: &[
            "quire-transport",
            "quire-base",
            "quire-client",
            "quire-command",
            "quire-admin",
            "quire-records",
            "quire-serve",
            "quire-drill",
            "quire-bench",
        ],
        may_not_touch: FORBIDDEN_IN_TOOLS,
    },
    CrateRules {
        folder: "tests/simulator",
        may_use: &[
            "quire-protocol",
            "quire-engine",
            "quire-storage",
            "quire-archive",
            "quire-host",
            "quire-shard",
            "quire-client",
        ],
        may_not_touch: &["quinn", "rustls", "rand", "getrandom"],
    },
];

/// Each of these crates, and crates that must not depend on it, not even through others. An edit then does not compile them again.
const INDEPENDENT: &[(&str, &[&str])] = &[
    ("quire-services", &["tools/records"]),
    ("quire-shard", &["tools/admin", "tools/bench"]),
    ("quire-console", &["tools/bench"]),
    ("quire-kafka", &["tests/simulator"]),
    (
        "quire-engine",
        &["client", "broker/archive", "broker/base", "tools/command", "tools/console", "tools/drill"],
    ),
];

fn read_manifest(folder: &str) -> Table {
    let path = repo_root().join(folder).join("Cargo.toml");
    fs::read_to_string(&path).expect("a crate has a manifest").parse().expect("a manifest is TOML")
}

fn dependencies(manifest: &Table, section: &str) -> BTreeSet<String> {
    let table = manifest.get(section).and_then(Value::as_table);
    table.into_iter().flat_map(|table| table.keys().cloned()).collect()
}

#[test]
fn crates_respect_layers_and_dependency_bans() {
    for krate in CRATE_RULES {
        let used = dependencies(&read_manifest(krate.folder), "dependencies");
        for name in &used {
            let ours = name == "quire" || name.starts_with("quire-");
            assert!(
                !ours || krate.may_use.contains(&name.as_str()),
                "{} may not depend on {name}: see the arrows in ARCHITECTURE.md",
                krate.folder
            );
            assert!(!krate.may_not_touch.contains(&name.as_str()), "{} may not touch {name}", krate.folder);
        }
    }
}

/// Whether the crate in `folder` depends on this one of the workspace, directly or through others.
fn depends_on(folder: &str, wanted: &str, workspace: &Value) -> bool {
    dependencies(&read_manifest(folder), "dependencies").iter().any(|name| {
        let folder = workspace["dependencies"][name].get("path").and_then(Value::as_str);
        name == wanted || folder.is_some_and(|folder| depends_on(folder, wanted, workspace))
    })
}

#[test]
fn indirect_dependencies_follow_the_arrows() {
    let workspace = &read_manifest(".")["workspace"];
    for (name, folders) in INDEPENDENT {
        assert!(depends_on("tools", name, workspace), "the program has {name}");
        for folder in *folders {
            assert!(
                !depends_on(folder, name, workspace),
                "{folder} depends on {name}: see the arrows in ARCHITECTURE.md"
            );
        }
    }
}

/// A package keeps each dev-dependency that has a version, and `cargo package` finds no order for crates that need each other.
#[test]
fn packaged_dev_dependencies_form_no_cycle() {
    let workspace = &read_manifest(".")["workspace"];
    for krate in CRATE_RULES {
        let manifest = read_manifest(krate.folder);
        let own_name = manifest["package"]["name"].as_str().expect("a crate has a name");
        for name in &dependencies(&manifest, "dev-dependencies") {
            let entry = &workspace["dependencies"][name];
            let Some(folder) = entry.get("path").and_then(Value::as_str) else { continue };
            assert!(
                entry.get("version").is_none() || !depends_on(folder, own_name, workspace),
                "{name} depends on {own_name}, whose tests must reach it through quire-test-support"
            );
        }
    }
}

#[test]
fn every_crate_has_its_rules() {
    let members = read_manifest(".")["workspace"]["members"].clone();
    let members: BTreeSet<_> =
        members.as_array().expect("a list").iter().filter_map(|m| m.as_str().map(str::to_owned)).collect();
    let ruled = CRATE_RULES.iter().map(|krate| krate.folder.to_owned());
    let known: BTreeSet<_> = ruled.chain(UNPUBLISHED.map(str::to_owned)).collect();
    assert_eq!(members, known);
}

#[test]
fn dependency_versions_come_from_the_workspace() {
    for folder in CRATE_RULES.iter().map(|krate| krate.folder).chain(UNPUBLISHED) {
        let manifest = read_manifest(folder);
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(table) = manifest.get(section).and_then(Value::as_table) else { continue };
            for (name, value) in table {
                let inherited = value.get("workspace").and_then(Value::as_bool) == Some(true);
                assert!(inherited, "{folder}: {name} belongs into the workspace's dependencies");
            }
        }
    }
}

fn cargo_tree(options: &[&str]) -> String {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let tree = Command::new(cargo)
        .args(["tree", "--locked", "--offline", "--prefix", "none"])
        .args(options)
        .current_dir(repo_root())
        .output()
        .expect("cargo runs");
    assert!(tree.status.success(), "cargo tree: {}", String::from_utf8_lossy(&tree.stderr));
    String::from_utf8(tree.stdout).expect("names are UTF-8").replace(" (*)", "")
}

/// One different feature makes `cargo test --workspace` compile the broker again after `cargo run`.
#[test]
fn tests_add_no_feature_to_the_programs_crates() {
    let program = cargo_tree(&["--edges", "normal,build", "--format", "{p} {f}"]);
    let tests = cargo_tree(&["--workspace", "--edges", "normal,build,dev", "--format", "{p} {f}"]);
    let changed = &BTreeSet::from_iter(program.lines()) - &BTreeSet::from_iter(tests.lines());
    assert!(
        changed.is_empty(),
        "add the tests' features of these to tests/libraries/embedded/Cargo.toml: {changed:?}"
    );
}

/// A crate in the output of `cargo tree`.
struct BuiltCrate {
    name: String,
    license: String,
}

fn built_crates() -> Vec<BuiltCrate> {
    let text = cargo_tree(&["--workspace", "--edges", "normal,build,dev", "--format", "{p}\t{l}"]);
    let parse = |line: &str| {
        let (package, license) = line.split_once('\t')?;
        let name = package.split(' ').next()?.to_owned();
        Some(BuiltCrate { name, license: license.to_owned() })
    };
    text.lines().filter_map(parse).collect()
}

fn toml_strings(value: &Value) -> Vec<String> {
    value.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
}

fn read_deny_toml() -> Table {
    fs::read_to_string(repo_root().join("deny.toml")).expect("deny.toml").parse().expect("deny.toml is TOML")
}

#[test]
fn every_license_is_allowed() {
    let deny = read_deny_toml();
    let allowed = toml_strings(&deny["licenses"]["allow"]);
    let exceptions = deny["licenses"]["exceptions"].as_array().expect("a list").clone();
    let built = built_crates();
    assert!(built.len() > 100, "cargo tree lists what is built");
    for BuiltCrate { name, license } in built {
        let mut allowed = allowed.clone();
        let excepted = |entry: &&Value| entry["crate"].as_str() == Some(&name);
        allowed.extend(exceptions.iter().filter(excepted).flat_map(|entry| toml_strings(&entry["allow"])));
        assert!(is_license_allowed(&license, &allowed), "{name} is under \"{license}\": not in deny.toml");
    }
}

#[test]
fn nothing_banned_is_built() {
    let deny = read_deny_toml();
    let banned = deny["bans"]["deny"].as_array().expect("a list").clone();
    for BuiltCrate { name, .. } in built_crates() {
        let entry = banned.iter().find(|entry| entry["crate"].as_str() == Some(&name));
        assert!(entry.is_none(), "{name} is banned: {entry:?}");
    }
}

#[test]
fn every_crate_comes_from_the_registry() {
    let lock = fs::read_to_string(repo_root().join("Cargo.lock")).expect("Cargo.lock");
    let lock: Table = lock.parse().expect("Cargo.lock is TOML");
    let registries = toml_strings(&read_deny_toml()["sources"]["allow-registry"]);
    for package in lock["package"].as_array().expect("a list") {
        let Some(source) = package.get("source").and_then(Value::as_str) else { continue };
        let known = registries.iter().any(|registry| source == format!("registry+{registry}"));
        assert!(known, "{} comes from {source}", package["name"]);
    }
}

/// Whether `allowed` satisfies an SPDX expression. `AND` binds tighter than `OR`; `/` is an old form of `OR`.
fn is_license_allowed(expression: &str, allowed: &[String]) -> bool {
    let spaced = expression.replace('(', " ( ").replace(')', " ) ").replace('/', " OR ");
    let mut words = spaced.split_whitespace().peekable();
    let result = eval_spdx_or(&mut words, allowed);
    assert!(words.next().is_none(), "\"{expression}\" is not a license expression");
    result
}

type SpdxTokens<'a> = std::iter::Peekable<std::str::SplitWhitespace<'a>>;

fn eval_spdx_or(words: &mut SpdxTokens<'_>, allowed: &[String]) -> bool {
    let mut result = eval_spdx_and(words, allowed);
    while words.next_if_eq(&"OR").is_some() {
        result |= eval_spdx_and(words, allowed);
    }
    result
}

fn eval_spdx_and(words: &mut SpdxTokens<'_>, allowed: &[String]) -> bool {
    let mut result = eval_spdx_term(words, allowed);
    while words.next_if_eq(&"AND").is_some() {
        result &= eval_spdx_term(words, allowed);
    }
    result
}

fn eval_spdx_term(words: &mut SpdxTokens<'_>, allowed: &[String]) -> bool {
    if words.next_if_eq(&"(").is_some() {
        let result = eval_spdx_or(words, allowed);
        assert_eq!(words.next(), Some(")"), "a parenthesis is closed");
        return result;
    }
    let mut license = words.next().unwrap_or_default().to_owned();
    if words.next_if_eq(&"WITH").is_some() {
        license = format!("{license} WITH {}", words.next().unwrap_or_default());
    }
    allowed.contains(&license)
}

#[test]
fn license_expressions_are_understood() {
    let allowed = ["MIT".to_owned(), "Apache-2.0 WITH LLVM-exception".to_owned()];
    for (expression, expected) in [
        ("MIT", true),
        ("GPL-3.0", false),
        ("MIT/Apache-2.0", true),
        ("GPL-3.0 OR MIT", true),
        ("GPL-3.0 AND MIT", false),
        ("MIT AND (GPL-3.0 OR MIT)", true),
        ("MIT OR GPL-3.0 AND GPL-3.0", true),
        ("Apache-2.0 WITH LLVM-exception", true),
        ("", false),
    ] {
        assert_eq!(is_license_allowed(expression, &allowed), expected, "{expression}");
    }
}
