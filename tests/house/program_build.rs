//! Checks what cargo builds for a program that depends on `quire-client`, and tests with `quire-testing`.
//!
//! The program is outside the workspace, because the crates of a workspace share their features.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use quire_tests::repository::repo_root;
use tempfile::TempDir;

/// The kinds of dependencies that `cargo build` and `cargo test` compile.
const BUILD: &str = "normal,build";
const TEST: &str = "normal,build,dev";
/// The same, without the crates that only macros and build scripts use.
const BUILD_LINKED: &str = "normal,no-proc-macro";
const TEST_LINKED: &str = "normal,dev,no-proc-macro";

/// One different feature makes `cargo test` compile that crate again, and every crate that depends on it.
#[test]
fn a_programs_tests_compile_no_crate_of_its_build_again() {
    for features in [&[][..], &["json"]] {
        let program = Program::with_client_features(features);
        let built = program.crates(BUILD);
        let tested = program.crates(TEST);
        assert!(built.len() > 50 && tested.len() > built.len(), "cargo tree lists both builds");

        let changed = &built - &tested;
        let is_changed = |line: &&String| changed.iter().any(|other| name_of(other) == name_of(line));
        let wanted = Vec::from_iter(tested.iter().filter(is_changed));
        assert!(
            changed.is_empty(),
            "quire-testing changes the features of {changed:#?} to {wanted:#?}: turn them off in the broker, or else add them to \
             shared-test-build in client/Cargo.toml"
        );

        // A crate gets debug information once it is linked, so cargo compiles it again, and also the macros that use it.
        let newly_linked = &(&built - &program.crates(BUILD_LINKED)) & &program.crates(TEST_LINKED);
        assert!(
            newly_linked.is_empty(),
            "add these to shared-test-build in client/Cargo.toml: {newly_linked:#?}"
        );
    }
}

/// Most features of serde_json change its behaviour in the whole program.
#[test]
fn a_program_gets_serde_json_with_its_default_features() {
    let program = Program::with_client_features(&["json"]);
    for edges in [BUILD, TEST] {
        let crates = program.crates(edges);
        let serde_json = crates.iter().filter(|line| name_of(line) == "serde_json");
        let features = Vec::from_iter(serde_json.filter_map(|line| line.rsplit(' ').next()));
        assert_eq!(features, ["default,std"], "with the edges {edges}");
    }
}

/// A package with the versions of the workspace's `Cargo.lock`.
struct Program(TempDir);

impl Program {
    fn with_client_features(features: &[&str]) -> Program {
        let client = repo_root().join("client");
        let testing = client.join("testing");
        let manifest = format!(
            "package = {{ name = 'program', edition = '2024' }}
             lib.path = 'lib.rs'
             workspace = {{}}
             dependencies.quire-client = {{ path = {client:?}, features = {features:?} }}
             dev-dependencies.quire-testing = {{ path = {testing:?} }}"
        );

        let folder = TempDir::new().expect("a temporary folder");
        fs::write(folder.path().join("Cargo.toml"), manifest).expect("the folder is writable");
        fs::write(folder.path().join("lib.rs"), "").expect("the folder is writable");
        fs::copy(repo_root().join("Cargo.lock"), folder.path().join("Cargo.lock")).expect("Cargo.lock");
        Program(folder)
    }

    /// Returns a line for each compiled crate: its name, its version and its features.
    fn crates(&self, edges: &str) -> BTreeSet<String> {
        let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
        let tree = Command::new(cargo)
            .args(["tree", "--offline", "--prefix", "none", "--format", "{p} {f}", "--edges", edges])
            .arg("--manifest-path")
            .arg(self.0.path().join("Cargo.toml"))
            .current_dir(repo_root())
            .output()
            .expect("cargo runs");
        assert!(tree.status.success(), "cargo tree: {}", String::from_utf8_lossy(&tree.stderr));

        let text = String::from_utf8(tree.stdout).expect("names are UTF-8");
        text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
    }
}

fn name_of(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}
