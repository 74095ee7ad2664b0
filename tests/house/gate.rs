//! The gate's configuration agrees with the tests.

use quire_tests::repository::rust_files;

use crate::generated::read;

const PRODUCT_TESTS: &str = "tests/product/";

/// nextest runs each test in a process of its own, where `CLUSTER_LOCK` excludes no other test.
#[test]
fn tests_that_lock_the_cluster_are_in_its_test_group() {
    let config = read(".config/nextest.toml");
    let mut overrides = config.split("[[profile.default.overrides]]");
    let group = overrides.find(|it| it.contains("test-group = \"cluster\"")).expect("the group has tests");
    let takes_lock = |text: &str| text.contains("lock_cluster()") || text.contains("Trial::start(");
    let files = rust_files(PRODUCT_TESTS).into_iter();
    let locking: Vec<_> = files.filter(|it| takes_lock(&it.text) && it.text.contains("#[ignore")).collect();
    assert!(locking.len() > 5, "the tests were found");
    let modules = locking.iter().filter_map(|file| file.path[PRODUCT_TESTS.len()..].split(['/', '.']).next());
    let missing: Vec<_> = modules.filter(|module| !group.contains(&format!("test({module}::"))).collect();
    assert!(missing.is_empty(), "add these to the group `cluster` in .config/nextest.toml: {missing:?}");
}

/// The gate runs clippy once, with all features.
#[test]
fn no_code_exists_only_without_the_mutants() {
    let files = ["broker/", "client/", "protocol/", "tests/", "tools/"].into_iter().flat_map(rust_files);
    let unchecked = files.filter(|file| file.text.contains("not(feature = \"mutants\")"));
    assert_eq!(unchecked.map(|file| file.path).collect::<Vec<_>>(), [""; 0]);
}

/// The step `cli-tests` runs one binary, and takes each test's name from the line below its reason.
#[test]
fn the_gate_finds_the_longer_tests_of_the_command_line() {
    let mut found = 0;
    for file in rust_files("") {
        for (line, next) in file.text.lines().zip(file.text.lines().skip(1)) {
            if line.trim_start().starts_with("#[ignore") && line.contains("cli-tests") {
                assert!(
                    file.path.starts_with("tools/tests/cli/") && next.contains("fn "),
                    "{}: {next}",
                    file.path
                );
                found += 1;
            }
        }
    }
    assert!(found > 5, "the tests were found");
}

/// A renamed test would leave the gate unnoticed.
#[test]
fn the_tests_that_the_gate_names_exist() {
    let files: Vec<_> = [PRODUCT_TESTS, "tools/tests/cli/", "client/tests/with_broker/"]
        .into_iter()
        .flat_map(rust_files)
        .collect();
    let script = read(".ci/run");
    let names: Vec<_> =
        script.split("test(=").skip(1).filter_map(|rest| rest.split(')').next()?.split_once("::")).collect();
    assert!(names.len() > 5, "the filter was found");
    for (module, function) in names {
        let mut modules = files.iter().filter(|file| file.path.ends_with(&format!("/{module}.rs")));
        assert!(modules.any(|file| file.text.contains(&format!("fn {function}("))), "{module}::{function}");
    }
}
