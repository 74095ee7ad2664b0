//! The console's downloads of records.

use quire_client::{Client, Profile, Record};
use serde_json::{Value, json};

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, Home, TRANSACTION_TIMEOUT, path, text, words};

/// Returns the body of a complete download of topic `t`.
fn download(browser: &Browser, address: &str) -> String {
    download_from(browser, "t", address)
}

pub fn download_from(browser: &Browser, topic: &str, address: &str) -> String {
    let response = read_all(browser.send("GET", &format!("/topics/{topic}/download/{address}"), ""));
    let (_, mut chunks) = response.split_once("\r\n\r\n").expect("a body");
    let mut body = String::new();
    loop {
        let (length, rest) = chunks.split_once("\r\n").unwrap_or_else(|| panic!("no last chunk: {response}"));
        match usize::from_str_radix(length, 16).expect("a chunk's length") {
            0 => return body,
            length => {
                body += &rest[..length];
                chunks = &rest[length + 2..];
            }
        }
    }
}

fn import_error(dev: &Dev, ndjson: String) -> String {
    let failed = dev.home.quire(&words("produce t -i ndjson")).write_stdin(ndjson).assert().code(1);
    text(&failed.get_output().stderr)
}

#[test]
fn csv_starts_no_formula_after_any_separator() {
    let dev = Dev::with_partitions("t", "1");
    let cells = [
        ("a;=1+1;b", "a;'=1+1;b"),
        ("a\t@b|+c", "a\t'@b|'+c"),
        ("a\r\n-b", "a\r\n'-b"),
        ("a; \"=1\"", "a; \"\"'=1\"\""),
        ("a;'b", "a;''b"),
        ("a;b=1, -c", "a;b=1, -c"),
    ];
    let lines = cells.map(|(value, _)| json!({ "value": value }).to_string());
    dev.home.run_with_stdin(&words("produce t -i ndjson"), lines.join("\n"));
    let csv = download(&Browser::sign_in(&dev), "csv");
    for (_, cell) in cells {
        assert!(csv.contains(&format!(",\"{cell}\",")), "{cell:?} in {csv}");
    }
}

#[test]
fn the_last_line_counts_the_undecodable_records_that_a_filter_left_out() {
    let home = Home::new();
    let schema =
        home.file("id.avsc", r#"{"type":"record","name":"R","fields":[{"name":"id","type":"int"}]}"#);
    let dev = Dev::start_in(home, &["--ephemeral", "--value-schema", path(&schema)]);
    dev.create_topic("t", "1");
    dev.home.run_with_stdin(&words("produce t"), "\x02\nbroken\n\x04\nbroken\n");
    let browser = Browser::sign_in(&dev);
    let notice = "The download is incomplete: the filter left out 2 records that could not be decoded";
    for (address, lines) in [("csv?field=id%3D1", 3), ("ndjson?field=id%3D1", 2), ("ndjson?text=id", 3)] {
        let file = download(&browser, address);
        assert_eq!(file.lines().count(), lines, "{file}");
        assert!(file.lines().last().is_some_and(|line| line.contains(notice)), "{file}");
    }
    for address in ["ndjson", "ndjson?text=broken"] {
        assert!(!download(&browser, address).contains("incomplete"), "{address}");
    }
    let stderr = import_error(&dev, download(&browser, "ndjson?field=id%3D1"));
    assert!(stderr.contains(notice), "{stderr}");
}

#[test]
fn ndjson_marks_uncommitted_records_and_an_import_refuses_them() {
    let dev = Dev::with_partitions("t", "1");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let profile =
        Profile::load_file(&dev.home.path().join("config/quire/profiles/dev.toml")).expect("it exists");
    let client = runtime.block_on(Client::connect_with(profile)).expect("it connects");
    let mut producer = runtime
        .block_on(async {
            client.producer().transactional("bank").timeout(TRANSACTION_TIMEOUT).start().await
        })
        .expect("it starts");
    let open = runtime.block_on(async {
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", Record::new("k", "kept")).await.expect("it is sent");
        transaction.commit().await.expect("it commits");
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", Record::new("k", "dropped")).await.expect("it is sent");
        transaction.abort().await.expect("it aborts");
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("t", Record::new("k", "pending")).await.expect("it is sent");
        transaction
    });
    let file = download(&Browser::sign_in(&dev), "ndjson?uncommitted=true");
    let state = |line| serde_json::from_str::<Value>(line).expect(line)["transaction"].clone();
    assert_eq!(file.lines().map(state).collect::<Value>(), json!([null, "aborted", "held back"]));
    runtime.block_on(open.abort()).expect("it aborts");
    let stderr = import_error(&dev, file);
    assert!(stderr.contains("standard input:2: this record is not committed"), "{stderr}");
}
