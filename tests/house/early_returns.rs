//! A test that returns before it has checked anything is reported as passed. It must be marked `#[ignore = "…"]` instead.

use quire_tests::repository::rust_files;

/// The numbers of the lines at which a test returns from an `if` or a `let … else` at its top level, unless an assertion stands
/// right before. This relies on rustfmt's indentation. A `return` in a loop or a closure ends a search, and is allowed.
fn early_returns(source: &str) -> Vec<usize> {
    let mut found = Vec::new();
    let (mut test_depth, mut statement, mut previous) = (None, "", "");
    for (index, line) in source.lines().enumerate() {
        let code = line.trim_start();
        let depth = (line.len() - code.len()) / 4;
        if code.starts_with("#[test]") || code.starts_with("#[tokio::test") {
            test_depth = Some(depth);
        }
        let is_early = match test_depth.and_then(|test_depth| depth.checked_sub(test_depth)) {
            Some(0) if code == "}" => {
                test_depth = None;
                false
            }
            Some(1) => {
                statement = code;
                code.contains("else { return")
            }
            Some(2) => {
                let is_branch =
                    statement.starts_with("if ") || statement == "{" || statement.ends_with("else {");
                is_branch && code.starts_with("return") && !previous.contains("assert")
            }
            _ => false,
        };
        // An error, such as a rejected case of a generated test, is no pass.
        if is_early && !code.contains("return Err(") {
            found.push(index + 1);
        }
        previous = code;
    }
    found
}

#[test]
fn no_test_returns_early() {
    let mut places = Vec::new();
    for file in rust_files("") {
        places.extend(early_returns(&file.text).into_iter().map(|line| format!("{}:{line}", file.path)));
    }
    assert!(places.is_empty(), "use #[ignore = \"needs …\"], and fail if it is missing: {places:#?}");
}

#[test]
fn early_returns_are_found() {
    let source = [
        "#[test]",
        "fn a_test() {",
        "    if is_missing() {",
        "        return;",
        "    }",
        concat!("    let Some(file) = file() else {", " return };"),
        "    let Some(clock) = clock() else {",
        "        return Ok(());",
        "    };",
        "    for step in 0.. {",
        "        return;",
        "    }",
        "}",
        "fn a_helper() {",
        "    if is_done() {",
        "        return;",
        "    }",
        "}",
    ];
    assert_eq!(early_returns(&source.join("\n")), [4, 6, 8]);
}
