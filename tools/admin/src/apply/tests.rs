//! Tests the reading of files.

use quire_protocol::rng::SplitMix64;

use super::plan::ClusterState;
use super::*;

const EXAMPLE: &str = "[[topics]]\nname = 't'\npartitions = 6\nconfig.retention.ms = '7d'\n\
    [[users]]\nname = 'u'\npassword_env = 'P'\nmay = ['member:g']\n\
    [[permissions]]\nprincipal = 'u'\noperation = ['read', 'read']\nexact_group = 'ü'\n\
    [[quotas]]\ndefault_user = true\nproduce = '1MiB'";
const AS_HELM_RENDERS_IT: &str = r#"{"permissions":[{"exactGroup":"\u00fc","operation":"Read","principal":"u"}],
    "quotas":[{"defaultUser":"true","produce":"1.048576e+06","user":null}],
    "topics":[{"config":{"retention.ms":6.048e+08},"name":"t","partitions":"6","replicas":null}],
    "users":[{"may":["member:g"],"name":"u","passwordFile":"p"}]}"#;

/// Returns the changes for an empty cluster, or the error.
fn plan_of(text: &str) -> Result<String, String> {
    let document = Document { name: "f".into(), text: text.into() };
    let fail = |problems| refuse(Exit::Usage, &document, problems).to_string();
    let declared = Declaration::parse(text, &|_| Ok(b"hunter2\n".to_vec())).map_err(fail)?;
    let plan = Plan::new(&declared, &ClusterState { brokers: 1, ..ClusterState::default() }, &[]);
    match Vec::from_iter(plan.problems.into_iter().chain(plan.waiting_for_brokers)) {
        problems if problems.is_empty() => {
            Ok(plan.changes.iter().map(|change| change.line(Palette::PLAIN)).collect())
        }
        problems => Err(fail(problems)),
    }
}

#[test]
fn toml_and_json_give_the_same_changes_with_denials_first() {
    let expected = "+ permission: u may not reset groups that begin with \"g\"\n\
        + topic t: partitions 6, replicas 1, retention.ms 7d\n\
        + quota for default user: produce 1.0 MiB/s\n\
        + user u: new password\n\
        + permission: u may read in group \"ü\"\n\
        + permission: u may read in groups that begin with \"g\"\n";
    for text in [EXAMPLE, AS_HELM_RENDERS_IT, &EXAMPLE.replace('\n', "\r\n")] {
        assert_eq!(plan_of(text).as_deref(), Ok(expected));
    }
}

#[test]
fn a_low_retention_without_a_unit_gets_a_warning() {
    for (value, expected) in [("30", true), ("3e+01", true), ("'30ms'", false), ("604800000", false)] {
        let text = format!("[[topics]]\nname = 't'\nconfig.retention.ms = {value}");
        let Ok(declared) = Declaration::parse(&text, &|_| Ok(Vec::new())) else { panic!("{text}") };
        let plan = Plan::new(&declared, &ClusterState { brokers: 1, ..ClusterState::default() }, &[]);
        let is_warned =
            plan.warnings.iter().any(|warning| warning.starts_with("topic t: retention.ms=30 has no unit"));
        assert_eq!(is_warned, expected, "{value}");
    }
}

#[test]
fn a_mistake_is_named_with_its_line_and_key_and_without_secrets() {
    for (text, expected) in [
        ("# values\ntopics:\n  - name: t", "line 2: this is YAML"),
        ("[[users]]\npassword = hunter2", "line 2: invalid TOML"),
        ("{\n\"users\": hunter2}", "line 2: invalid JSON"),
        ("{\"users\": [],\n}", "line 2: invalid JSON: a comma precedes"),
        ("\nusers\u{a0}= []", "line 2: invalid TOML: the line has a no-break space"),
        (
            "permissions = [{ principal = 'u', operation = 'read', topic = 'a, b', deny = true }]",
            "is not a topic name",
        ),
        ("[{}]", "expected a table with the keys topics"),
        ("[topics]\nname = 't'", "each entry begins with [[topics]]"),
        ("[[topic]]", "did you mean \"topics\""),
        ("{\"users\": [],\n\"users\": []}", "line 2: users: the key is given twice"),
        ("[[topics]]\nname = 't'\n[[topics]]\nname = 't'", "line 3: topics[1]: t is declared twice"),
        ("[[topics]]\nname = 't'\npartitions = 1.5", "line 3: topics[0].partitions: expected a whole number"),
        ("[[topics]]\nname = 'a b'", "line 2: topics[0].name: "),
        ("[[topics]]\nname = '__consumer_offsets'", "is internal"),
        ("[[topics]]\nname = 't'\n[topics.config]\nsync = 1", "line 4: topics[0].config: sync = \"1\""),
        ("topics = [{ name = 't', config.min.insync.replicas = 2 }]", "more than its 1 replica"),
        (
            "[[topics]]\nname = 't'\nconfig = { min.compaction.lag.ms = 2, max.compaction.lag.ms = 1 }",
            "is more than max",
        ),
        ("[[users]]\nname = 'u'\npassword = 'hunter2'", "line 3: users[0]: a password does not belong"),
        ("[[users]]\nname = 'anonymous'", "reserved"),
        (
            "[[users]]\nname = 'u'\nmay = ['consume:']",
            "line 3: users[0]: may 'consume:': the prefix is missing",
        ),
        ("[[users]]\nname = 'u'\nmay = ['consume:__quire_audit']", "no prefix covers the audit log"),
        ("permissions = [{ principal = 'u', operation = 'consume' }]", "give exactly one of"),
        (
            "permissions = [{ principal = 'u', operation = 'read', prefix = '' }]",
            "if you mean that: all_topics",
        ),
        (
            r#"{"permissions":[{"principal":"u","operation":"view","topic":null}]}"#,
            "permissions[0].topic: the value is null",
        ),
        ("quotas = [{ user = 'u', produce = 0 }]", "quotas[0].produce: expected bytes per second"),
        ("quotas = [{ client_id = 'c', partitions = 1 }]", "quotas[0]: "),
        (&format!("{{\"a\":{}{}}}", "[".repeat(9999), "]".repeat(9999)), "nested more than"),
        (&format!("a{} = 1", ".a".repeat(9999)), "invalid TOML"),
        (&"[[users]]\n".repeat(25), "line 20: users[19].name: the key is missing\n  and 5 more"),
    ] {
        let error = plan_of(text).expect_err(text);
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_damaged_file_gives_a_plan_or_a_line() {
    let mut errors = 0;
    for seed in 0..1000 {
        let mut random = SplitMix64::new(seed);
        let mut text = Vec::from_iter(if random.coin() { EXAMPLE } else { AS_HELM_RENDERS_IT }.chars());
        for _ in 0..=random.below(3) {
            let [from, to] = [(); 2].map(|()| random.below(text.len() as u64) as usize);
            let moved = text.remove(from);
            text.splice(to..to, random.coin().then_some(moved));
        }
        let error = plan_of(&String::from_iter(text)).err();
        errors += u32::from(error.is_some());
        assert!(error.is_none_or(|error| error.starts_with("error: f, line ")), "seed {seed}");
    }
    assert!(errors > 20, "{errors}");
}
