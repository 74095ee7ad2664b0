//! Advised commands are built by `command!` or `advice!`, which quote their values, and through which they get the cluster's flags.

use quire_tests::repository::shipped_files;

/// The subcommands that act on a cluster.
const SUBCOMMANDS: &[&str] = &[
    "acl",
    "apply",
    "archive",
    "audit",
    "cluster",
    "console",
    "consume",
    "get",
    "group",
    "kafka",
    "mirror",
    "ping",
    "produce",
    "quota",
    "replay",
    "topic",
    "transaction",
    "user",
];
/// Tables of fixed sentences. Like constants, they have no values, and the command line adds the flags when it prints them.
const FIXED_SENTENCES: &[&str] = &["protocol/src/error_code.rs", "client/src/error/"];

#[test]
fn no_command_is_written_into_a_string() {
    let mut breaches = Vec::new();
    for file in ["broker/", "client/", "protocol/", "tools/"].into_iter().flat_map(shipped_files) {
        if FIXED_SENTENCES.iter().any(|path| file.path.starts_with(path)) {
            continue;
        }
        // The end of the help text or the constant that the line belongs to.
        let mut exempt_until = None;
        for (number, line) in file.code_lines() {
            let code = line.trim_start();
            if code.starts_with("#[command(") || code.starts_with("#[arg(") {
                exempt_until = Some(")]");
            } else if code.contains("const ") && code.contains(": &str") && !file.path.starts_with("tools/") {
                exempt_until = Some(";");
            }
            if exempt_until.is_none() && has_command(line) && !code.contains("client_name") {
                breaches.push(format!("{}:{number}: {code}", file.path));
            }
            exempt_until.take_if(|end| line.ends_with(*end));
        }
    }
    assert!(
        breaches.is_empty(),
        "build these commands with command! or advice!:\n  {}",
        breaches.join("\n  ")
    );
}

fn has_command(line: &str) -> bool {
    line.split("quire ").skip(1).any(|rest| {
        let word = rest.split(|c: char| !c.is_ascii_lowercase()).next().unwrap_or_default();
        SUBCOMMANDS.contains(&word)
    })
}

#[test]
fn the_rule_finds_a_command_in_a_sentence() {
    assert!(has_command(r#"hint(format!("see: quire topic describe {topic}"))"#));
    assert!(!has_command(r#"hint(format!("see: {}", advice!("topic describe {}", topic)))"#));
}
