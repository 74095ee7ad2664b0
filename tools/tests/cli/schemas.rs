//! Records with schemas, against a server with the documented interface of Confluent's registry.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::mpsc;

use serde_json::{Value, json};

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, Home, path, text, words};

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},{"name":"user","type":"User"}]}"#;
const USER: &str = r#"{"type":"record","name":"User","fields":[{"name":"name","type":"string"}]}"#;
const GUID: &str = "01010101-0101-0101-0101-010101010101";
const ANN: &str = r#"{"id":1,"user":{"name":"ann"}}"#;
const BOB: &str = r#"{"id":9007199254740993,"user":{"name":"bob"}}"#;

/// Serves `/sr` to `ann:secret`, and status 503 under `/down`. Returns the address, and the requested paths.
fn start_registry() -> (String, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let (sender, requests) = mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .collect();
            let Some(target) = head.first().and_then(|line| line.split(' ').nth(1)) else { continue };
            let (status, body) = match target.strip_prefix("/sr/").map(registered) {
                None if target.starts_with("/down/") => (503, Value::Null),
                None => (404, json!({ "error_code": 404 })),
                Some(_) if !head.iter().any(|line| line == "authorization: Basic YW5uOnNlY3JldA==") => {
                    (401, Value::Null)
                }
                Some(None) => (404, json!({ "error_code": 40403 })),
                Some(Some(body)) => (200, body),
            };
            let _ = sender.send(target.to_owned());
            let _ = write!(stream, "HTTP/1.1 {status} Status\r\n\r\n{body}");
        }
    });
    (url, requests)
}

fn registered(path: &str) -> Option<Value> {
    let references = json!([{ "name": "User", "subject": "shop/user", "version": 2 }]);
    // Topic `t` has its subjects in the default context, and topic `eu` in another, with the same ids and names.
    let path = path.trim_end_matches("?subject=t-key").trim_end_matches("?subject=t-value");
    Some(match path.replace(GUID, "GUID").as_str() {
        "schemas/ids/7?subject=eu-value" | "subjects/eu-value/versions/latest" => {
            json!({ "id": 7, "subject": ":.eu:eu-value", "schema": ORDER, "references": references })
        }
        "subjects/%3A.eu%3Ashop%2Fuser/versions/2?deleted=true" => {
            let references = json!([
                { "name": "Land", "subject": "land", "version": 1 },
                { "name": "Size", "subject": ":.all:size", "version": 1 },
            ]);
            let fields = json!([{ "name": "land", "type": "Land" }, { "name": "size", "type": "Size" }]);
            let user = json!({ "type": "record", "name": "User", "fields": fields });
            json!({ "schema": user.to_string(), "references": references })
        }
        "subjects/%3A.eu%3Aland/versions/1?deleted=true" => {
            json!({ "schema": r#"{"type":"enum","name":"Land","symbols":["DE","FR"]}"# })
        }
        "subjects/%3A.all%3Asize/versions/1?deleted=true" => {
            json!({ "schema": r#"{"type":"enum","name":"Size","symbols":["S","L"]}"# })
        }
        "contexts" => json!([".", ".eu"]),
        "schemas/ids/11?subject=%3A.eu%3A" => json!({ "subject": ":.eu:counts", "schema": "\"string\"" }),
        "schemas/ids/11" => json!({ "subject": "totals", "schema": "\"long\"" }),
        "schemas/ids/10" => {
            json!({ "schema": r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"# })
        }
        "schemas/ids/7" | "schemas/guids/GUID" => json!({ "schema": ORDER, "references": references }),
        "subjects/t-value/versions/latest" => {
            json!({ "id": 7, "guid": GUID, "schema": ORDER, "references": references })
        }
        "subjects/shop%2Fuser/versions/2?deleted=true" => {
            json!({ "id": 6, "schema": USER, "references": references })
        }
        "schemas/ids/8" => json!({ "schema": "\"string\"" }),
        "schemas/ids/9" => json!({ "schema": USER, "ruleSet": { "domainRules": [{ "type": "ENCRYPT" }] } }),
        _ => return None,
    })
}

/// Starts a broker whose profile has the registry, and whose topic `t` has two orders.
fn start_with_orders(url: &str) -> Dev {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t --partitions 1 --config key.index.enable=true"));
    let (password, urls) = (dev.home.file("password", "secret\r\n"), format!("{url}/down,{url}/sr/"));
    dev.home.stdout(&["profile", "registry", &urls, "--user", "ann", "--password-file", path(&password)]);
    dev.home.run_with_stdin(
        &words("produce t -k = --key-schema id:8 --value-schema registry"),
        format!("a={ANN}\n42={BOB}\n"),
    );
    dev
}

#[test]
fn the_registry_gets_the_saved_password_and_no_proxy_is_used() {
    let (url, _requests) = start_registry();
    let dev = start_with_orders(&url);
    for (variant, password) in quire_test_support::saved_variants("secret") {
        dev.home.file("password", password);
        // A proxy would get the whole URL as the target, for which this server has no route.
        let mut command = dev.home.quire(&words("consume t -n 1"));
        let ended =
            command.env("HTTP_PROXY", &url).env_remove("NO_PROXY").env_remove("no_proxy").assert().success();
        assert_eq!(ended.get_output().stdout, format!("{ANN}\n").as_bytes(), "{variant}");
    }
}

#[test]
fn registered_records_are_written_found_and_copied() {
    let (url, requests) = start_registry();
    let dev = start_with_orders(&url);
    let run = |line| dev.home.stdout(&words(line));
    assert_eq!(
        run("consume t -n 1 --schema-registry none -f %k|%s"),
        "\0\0\0\0\x08\x02a|\0\0\0\0\x07\x02\x06ann"
    );
    requests.try_iter().for_each(drop);
    assert_eq!(run("consume t -f %I%k%i%s"), format!("8\"a\"7{ANN}8\"42\"7{BOB}"));
    assert_eq!(
        requests.try_iter().count(),
        7,
        "one failed address, the contexts, two schemas in both, and one reference"
    );
    for line in ["consume t --key 42", "get t 42 --key-schema id:8", "replay t -n 1 --field user.name=bob"] {
        assert_eq!(run(line), format!("{BOB}\n"), "{line}");
    }
    assert_eq!(dev.home.json(&words("replay t --contains 740993 --dry-run --json"))[0]["records"], 1);

    let dump = run("consume t -n 1 --json");
    assert!(dump.ends_with(&format!("\"value_decoded\":{ANN},\"value_schema_id\":7}}\n")), "{dump}");
    let edited = dump.replace("\"ann\"", "\"eve\"");
    dev.home.run_with_stdin(&words("produce t -i ndjson"), edited.clone());
    // The edited value has the time of the stored one, so nothing shows that it is newer.
    let encode = "produce t -i ndjson --value-schema registry --schema-id-in-header --overwrite-keys";
    dev.home.run_with_stdin(&words(encode), edited);
    assert_eq!(run("consume t --from 2 --value-schema none"), "\0\0\0\0\x07\x02\x06ann\n\x02\x06eve\n");
    assert_eq!(run("consume t --field user.name=eve -f %i"), GUID);

    let stderr = dev.home.expect_failure(&words("produce t {} --value-schema id:9"), 1);
    assert!(stderr.contains("schema 9 has rules"), "{stderr}");
    run("profile registry --remove");
    let (_, stderr) = dev.home.output(&words("consume t -f %o"), 0);
    assert_eq!(stderr.matches("seems to have schema 7").count(), 1, "{stderr}");
}

#[test]
fn an_id_and_its_references_are_found_in_the_context_of_the_topic() {
    let (url, _requests) = start_registry();
    let dev = start_with_orders(&url);
    dev.create_topic("eu", "1");
    let order = r#"{"id":1,"user":{"land":"FR","size":"L"}}"#;
    for schema in ["registry", "id:7"] {
        dev.home.stdout(&["produce", "eu", order, "--value-schema", schema]);
    }
    for line in ["consume eu", "consume eu --value-schema id:7"] {
        assert_eq!(dev.home.stdout(&words(line)), format!("{order}\n{order}\n"), "{line}");
    }
    // This id is under no subject of the topic.
    dev.home.stdout(&words("produce eu 5.50 --value-schema id:10"));
    assert_eq!(dev.home.stdout(&words("consume eu --from 2")), "\"5.50\"\n");
    assert_eq!(dev.home.stdout(&words("consume eu --from 2 --value-schema none")), "\0\0\0\0\n\x02\x26\n");
}

#[test]
fn values_with_two_readings_get_a_warning() {
    let (url, _requests) = start_registry();
    let dev = start_with_orders(&url);
    for (value, id, warning) in
        [("0", "id:11", "/contexts/.eu"), ("5.50", "id:10", "\"0.38\" instead of \"5.50\"")]
    {
        dev.home.stdout(&["produce", "t", value, "--value-schema", id]);
        let (_, stderr) = dev.home.output(&words("consume t --from -1"), 0);
        assert!(stderr.contains("has two readings") && stderr.contains(warning), "{stderr}");
    }
    let records = dev.home.json(&words("consume t --json"));
    let is_marked = Vec::from_iter(records.iter().map(|record| record.get("value_warning").is_some()));
    assert_eq!(is_marked, [false, false, true, true]);
}

#[test]
fn plain_values_for_a_topic_with_a_schema_are_encoded_or_refused() {
    let (url, _requests) = start_registry();
    let dev = start_with_orders(&url);
    dev.create_topic("plain", "1");
    let last = |topic: &str| {
        dev.home.stdout(&words(&format!("consume {topic} --from -1 --schema-registry none -f %s")))
    };
    let dump = dev.home.stdout(&words("consume t -n 1 --json"));
    let encoded = "\0\0\0\0\x07\x02\x06ann";
    for (topic, flags, input, stored) in [
        ("t", "--key a", format!("{ANN}\n\n"), encoded),
        ("t", "--value-schema none", ANN.to_owned(), ANN),
        ("t", "-i ndjson", format!("{{\"value\":{ANN}}}"), encoded),
        ("t", "--schema-registry none", ANN.to_owned(), ANN),
        ("t", "-i ndjson", dump.clone(), encoded),
        ("plain", "--key a", ANN.to_owned(), ANN),
    ] {
        dev.home.run_with_stdin(&words(&format!("produce {topic} {flags}")), input);
        assert_eq!(last(topic), stored, "{topic} {flags}");
    }
    let refusal = dev.home.expect_failure(&words("produce t text"), 1);
    assert!(
        refusal.contains("does not fit its schema") && refusal.contains("--value-schema none"),
        "{refusal}"
    );

    // Only a record that has its ids needs no registry.
    dev.home.stdout(&["profile", "registry", &format!("{url}/down")]);
    let refusal = dev.home.expect_failure(&["produce", "t", ANN], 1);
    assert!(refusal.contains("HTTP status 503") && refusal.contains("--schema-registry none"), "{refusal}");
    dev.home.run_with_stdin(&words("produce plain -i ndjson"), dump);
    assert_eq!([last("t"), last("plain")], [encoded; 2]);
}

#[test]
fn the_console_encodes_or_refuses_a_value_for_a_topic_with_a_schema() {
    let (url, _requests) = start_registry();
    let home = Home::new();
    let login = [
        ("QUIRE_SCHEMA_REGISTRY_USER", "ann".as_ref()),
        ("QUIRE_SCHEMA_REGISTRY_PASSWORD", "secret".as_ref()),
    ];
    let (broker, ready) =
        Dev::spawn_with(&home, &["--ephemeral", "--schema-registry", &format!("{url}/sr")], &login);
    let dev = Dev { home, broker, ready };
    dev.create_topic("t", "1");

    let browser = Browser::sign_in(&dev);
    let preview = |form: &str| read_all(browser.send("POST", "/changes/produce-record", form));
    let refusal = preview("topic=t&key=k&value=v");
    assert!(refusal.contains("the value does not fit its schema"), "{refusal}");
    let encoded = preview(&format!("topic=t&key=k&value={ANN}"));
    assert_eq!(encoded.matches("is encoded with").count(), 1, "{encoded}");

    for fields in ["value=v", &format!("value={ANN}"), "value=v&plain=true", "tombstone=true"] {
        read_all(browser.confirm("produce-record", &format!("topic=t&key=k&{fields}")));
    }
    let stored = dev.home.json(&words("consume t --json"));
    let values = Vec::from_iter(stored.iter().map(|record| record["value"].clone()));
    assert_eq!(values, [json!("\0\0\0\0\x07\x02\x06ann"), json!("v"), Value::Null]);
}

#[test]
fn day_numbers_with_two_readings_get_one_warning() {
    let dev = Dev::with_partitions("t", "1");
    let date = json!({ "type": "int", "logicalType": "date" });
    let key = dev.home.file("key.avsc", date.to_string());
    let record = json!({ "type": "record", "name": "R", "fields": [{ "name": "born", "type": date }] });
    let value = dev.home.file("value.avsc", record.to_string());
    let warnings = |flags: String, csv: &str| {
        let done = dev
            .home
            .quire(&words(&format!("produce t --input csv {flags}")))
            .write_stdin(csv)
            .assert()
            .success();
        text(&done.get_output().stderr)
            .matches("23802 is written as 2035-03-03, but a spreadsheet saves it for 1965-03-01")
            .count()
    };
    for flags in
        [format!("--value-schema {}", path(&value)), format!("--key-column born --key-schema {}", path(&key))]
    {
        assert_eq!(warnings(flags.clone(), "born\n1965-03-01\n23802\n23802\n"), 1, "{flags}");
        assert_eq!(warnings(flags.clone(), "born\n1965-03-01\n0\n"), 0, "{flags}");
    }
}

#[test]
fn a_failing_registry_is_asked_once_and_a_group_loses_no_record() {
    let (url, requests) = start_registry();
    let dev = start_with_orders(&url);
    // The profile's login is for its own address only.
    for (path, reason) in
        [("down", "HTTP status 503"), ("sr", "needs a valid login"), ("typo", "check its address")]
    {
        requests.try_iter().for_each(drop);
        let (stdout, stderr) =
            dev.home.output(&words(&format!("consume t --json --schema-registry {url}/{path}")), 1);
        assert_eq!(
            (stdout.matches(reason).count(), stderr.matches(reason).count(), requests.try_iter().count()),
            (4, 1, 1)
        );
    }
    let (stdout, stderr) =
        dev.home.output(&words(&format!("replay t --field id=1 --schema-registry {url}/down")), 1);
    assert!(
        stdout.is_empty() && stderr.contains("stopped before offset 0 of partition 0"),
        "{stdout}{stderr}"
    );
    let in_group = "consume t --group g --no-follow --field id=1";
    dev.home.quire(&words(in_group)).env("QUIRE_SCHEMA_REGISTRY_PASSWORD", "wrong").assert().code(1);
    assert_eq!(dev.home.stdout(&words(in_group)), format!("{ANN}\n"));

    let unknown = "\0\0\0\0\x05x\n".repeat(9);
    dev.home.run_with_stdin(&words("produce t"), unknown.clone());
    let (stdout, stderr) = dev.home.output(&words("consume t --from 2"), 0);
    assert!(
        stdout == unknown && stderr.contains("has no schema 5") && stderr.contains("9 records not decoded"),
        "{stderr}"
    );
    assert_eq!(requests.try_iter().filter(|path| path == "/sr/schemas/ids/5").count(), 1);

    dev.home.stdout(&words("produce t 5 --value-schema int64"));
    let number = dev.home.json(&words("consume t --from 11 --json"));
    assert_eq!(number[0].get("value_error"), None);
    dev.home.stdout(&words("produce t 1371081600000 --value-schema int64"));
    let (_, stderr) = dev.home.output(&words("consume t --from 12 --json"), 0);
    assert!(stderr.contains("these 8 bytes may be an int64"), "{stderr}");
}

#[test]
fn csv_gets_the_types_of_a_local_schema_and_a_wrong_row_is_named() {
    let dev = Dev::with_partitions("t", "1");
    let fields = json!([
        { "name": "id", "type": "int" },
        { "name": "paid", "type": "boolean" },
        { "name": "note", "type": ["null", "string"] },
    ]);
    let schema =
        dev.home.file("row.avsc", json!({ "type": "record", "name": "Row", "fields": fields }).to_string());
    let flags = ["--key-schema", "int64", "--value-schema", path(&schema)];
    let csv = "id;paid;note\r\n1;TRUE;\"a\nb\"\r\n2;false;\r\n3;maybe;x\r\n4;true;007\r\n";
    let produce = [&words("produce t -i csv --key-column id")[..], &flags].concat();
    let stderr = text(&dev.home.quire(&produce).write_stdin(csv).assert().code(1).get_output().stderr);
    assert!(stderr.contains("standard input:5: the value does not fit its schema: field paid"), "{stderr}");
    dev.home.run_with_stdin(&[&produce[..], &["--from-line", "6"]].concat(), csv);
    assert_eq!(
        dev.home.stdout(&[&words("consume t -f %k%s")[..], &flags].concat()),
        r#"1{"id":1,"paid":true,"note":"a\nb"}2{"id":2,"paid":false,"note":null}4{"id":4,"paid":true,"note":"007"}"#
    );
    let (_, stderr) = dev.home.output(&words("consume t --field id=1"), 0);
    assert_eq!(stderr.matches("not JSON").count(), 1, "{stderr}");
    let stderr =
        text(&dev.home.quire(&["produce", "t"]).write_stdin(csv).assert().success().get_output().stderr);
    assert_eq!(stderr.matches("--input csv").count(), 1, "{stderr}");
}

#[test]
fn a_password_in_the_address_is_refused_and_not_repeated() {
    let stderr =
        Home::new().expect_failure(&words("consume t --schema-registry http://ann:secret@localhost"), 2);
    assert!(stderr.contains("QUIRE_SCHEMA_REGISTRY_PASSWORD") && !stderr.contains("secret"), "{stderr}");
}
