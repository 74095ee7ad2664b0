//! `quire produce` under a condition, and `quire get`.

use serde_json::{Value, json};

use crate::support::{Dev, text, words};

#[test]
fn a_key_is_appended_to_conditionally_and_read() {
    let dev = Dev::start();
    let run = |line: &str, code| dev.home.output(&words(line), code);
    run("topic create t --partitions 4 --config key.index.enable=true", 0);
    assert_eq!(
        run("get t k", 7),
        (String::new(), "error: the key \"k\" has no record in \"t\"\n".to_owned())
    );
    let written = dev.home.run_with_stdin(&words("produce t -k : --if-key-offset none"), "k:a\nk:b\n");
    assert!(written.contains("2 records acknowledged") && written.contains("0 to 1"), "{written}");

    let (conflict, message) = run("produce t c --key k --if-key-offset 0 --json", 6);
    let conflict: Value = serde_json::from_str(&conflict).expect("one object");
    assert_eq!(conflict, json!({"topic": "t", "conflict": true, "current_offset": 1}));
    assert!(message.contains("the key's last record has offset 1"), "{message}");
    assert!(run("produce t c --key new --if-key-offset 0", 6).1.contains("--if-key-offset none"));
    run("produce t c --key k --if-key-offset 1", 0);

    assert_eq!(run("get t k", 0).0, "c\n");
    assert_eq!(run(r"get t k --history --format %o:%s\n", 0).0, "0:a\n1:b\n2:c\n");
    let consumed = dev.home.json(&words("consume t --json"));
    assert_eq!(dev.home.json(&words("get t k --history --json")), consumed);
    let elsewhere = (consumed[0]["partition"].as_u64().expect("a number") + 1) % 4;
    run(&format!("get t k --partition {elsewhere}"), 7);
    run(&format!("produce t d --key k --if-key-offset none --partition {elsewhere}"), 0);
    assert_eq!(run(&format!("get t k --partition {elsewhere}"), 0).0, "d\n");

    dev.home.run_with_stdin(
        &words("produce t --input ndjson --partitioner murmur2"),
        r#"{"key_base64": "//4=", "value": "e"}"#,
    );
    assert_eq!(run("get t //4= --base64", 0).0, "e\n");
    assert!(run("get t k! --base64", 2).1.contains("not Base64"));
    assert!(run("topic alter t --config key.index.enable=true", 0).1.contains("since partitions were added"));

    assert!(run("produce t v --key k --if-key-offset -1", 2).1.contains("last record, or none"));
    assert!(run("produce t v --if-offset 0", 2).1.contains("--partition N"));
    assert!(run("produce t v --if-key-offset none", 2).1.contains("--key KEY"));
    run("produce t v --key k --if-key-offset 2 --if-offset 0", 2);
    dev.home.quire(&words("produce t -k : --if-key-offset 2")).write_stdin("k:a\nj:b\n").assert().code(2);
}

#[test]
fn the_end_of_a_partition_is_compared_without_an_index() {
    let dev = Dev::with_partitions("t", "1");
    let run = |line: &str, code| dev.home.output(&words(line), code);
    run("produce t a --if-offset 0", 0);
    assert!(run("produce t b --if-offset 0", 6).1.contains("the partition ends at offset 1"));
    for input in ["{\"value\": \"b\"}\nnot json\n", ""] {
        dev.home.quire(&words("produce t --input ndjson --if-offset 1")).write_stdin(input).assert().code(1);
    }
    let two_batches = format!("{0}\n{0}\n", "x".repeat(600_000));
    let rejected =
        dev.home.quire(&words("produce t --if-offset 1")).write_stdin(two_batches).assert().code(1);
    assert!(text(&rejected.get_output().stderr).contains("as one batch the input takes"));
    assert_eq!(run("consume t", 0).0, "a\n");
    for line in ["get t k", "produce t b --key k --if-key-offset none"] {
        assert!(run(line, 1).1.contains("quire topic alter t --config key.index.enable=true"));
    }
}

#[test]
fn a_repeated_run_with_ids_stores_only_the_missing_lines() {
    let dev = Dev::start();
    let run = |line: &str, code| dev.home.output(&words(line), code);
    run("topic create t --partitions 1 --config key.index.enable=true", 0);
    dev.home.run_with_stdin(&words("produce t --once monday"), "a\na\n");
    let again = dev.home.run_with_stdin(&words("produce t --once monday"), "a\na\nb\n");
    assert!(again.contains("2 records already stored") && again.contains("1 record acknowledged"), "{again}");

    run("produce t c --once single", 0);
    let repeat: Value =
        serde_json::from_str(&run("produce t c --once single --json", 0).0).expect("one object");
    assert_eq!(
        repeat,
        json!({"topic": "t", "partition": 0, "repeats": 1, "base_offset": 3, "last_offset": 3})
    );
    assert_eq!(run("consume t", 0).0, "a\na\nb\nc\n");

    run("produce t c --once single --partition 0", 2);
    run("topic create plain", 0);
    assert!(run("produce plain c --once single", 1).1.contains("key.index.enable=true"));
}
