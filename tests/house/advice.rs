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
/// `ErrorCode::advice_sentence` names the commands of the table, and the probe's sentences are for no invocation with flags.
const FIXED_SENTENCES: &[&str] = &["protocol/src/error_code.rs", "broker/node/src/kafka_probe.rs"];
/// These files write commands into strings. `Halt::sentence` restores those of the first two; the others need no cluster's flags.
const PLAIN_TEXTS: &[&str] = &[
    "broker/engine/src/controller/mirrors/selection.rs",
    "broker/engine/src/mirror/halts.rs",
    "broker/cluster/src/cluster/join/",
    "broker/kafka-listener/",
    "broker/cluster/src/raft/",
    "broker/node/src/tls/",
    "broker/peers/src/certificates/",
    "broker/storage/",
    "client/src/error/profile.rs",
];

#[test]
fn no_command_is_written_into_a_string() {
    let mut breaches = Vec::new();
    for file in ["broker/", "client/", "protocol/", "tools/"].into_iter().flat_map(shipped_files) {
        if FIXED_SENTENCES.iter().any(|path| file.path.starts_with(path)) {
            continue;
        }
        // The end of the help text that the line belongs to.
        let mut exempt_until = None;
        for (number, line) in file.code_lines() {
            let code = line.trim_start();
            if code.starts_with("#[command(") || code.starts_with("#[arg(") {
                exempt_until = Some(")]");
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
fn brokers_and_clients_keep_their_commands_as_values() {
    let mut breaches = Vec::new();
    for file in ["broker/", "client/"].into_iter().flat_map(shipped_files) {
        let code = String::from_iter(file.code_lines().map(|(_, line)| line));
        if formats_a_command(&code) && !PLAIN_TEXTS.iter().any(|path| file.path.starts_with(path)) {
            breaches.push(file.path.clone());
        }
    }
    assert!(breaches.is_empty(), "format! loses commands, so use sentence! in:\n  {}", breaches.join("\n  "));
}

fn formats_a_command(code: &str) -> bool {
    code.match_indices("format!(").any(|(start, opening)| {
        let arguments = &code[start + opening.len()..];
        let mut depth = 1;
        let end = arguments.find(|c| {
            depth += i32::from(c == '(') - i32::from(c == ')');
            depth == 0
        });
        arguments[..end.unwrap_or(arguments.len())].contains("command!(")
    })
}

#[test]
fn the_rule_finds_a_command_in_a_sentence() {
    assert!(has_command(r#"hint(format!("see: quire topic describe {topic}"))"#));
    assert!(formats_a_command(r#"format!("{} (or {})", name(), command!("ping"))"#));
    assert!(!formats_a_command(r#"sentence!("{}: {}", format!("({a})"), command!("ping"))"#));
    assert!(!has_command(r#"hint(format!("see: {}", advice!("topic describe {}", topic)))"#));
}
