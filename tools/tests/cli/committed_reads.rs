//! The commands and the console on a topic with an aborted and an open transaction.

use std::io::{BufRead, BufReader, Lines};
use std::net::TcpStream;
use std::time::Instant;

use quire_client::{Client, Profile, Record};
use quire_test_support::{HANG_TIMEOUT, block_until};
use rustix::process::Signal;

use crate::dev_console::{Browser, assert_responds};
use crate::support::{Dev, TRANSACTION_TIMEOUT, words};

/// Returns the events of a console stream up to the line that contains `last`.
fn events_until(lines: &mut Lines<BufReader<TcpStream>>, last: &str) -> String {
    let (mut events, started) = (String::new(), Instant::now());
    while !events.contains(last) {
        // A stream that keeps sending never reaches its read timeout.
        assert!(started.elapsed() < HANG_TIMEOUT, "no {last:?} in {events}");
        let line = lines.next().and_then(Result::ok);
        events.push_str(&line.unwrap_or_else(|| panic!("no {last:?} in {events}")));
    }
    events
}

#[test]
fn readers_stop_at_an_open_transaction_and_name_it() {
    let dev = Dev::start();
    dev.home.stdout(&words("topic create t --partitions 1 --config key.index.enable=true"));
    dev.create_topic("w", "1");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let profile =
        Profile::load_file(&dev.home.path().join("config/quire/profiles/dev.toml")).expect("it exists");
    let client = runtime.block_on(Client::connect_with(profile)).expect("it connects");
    let mut producer = runtime
        .block_on(async {
            client.producer().transactional("billing-1").timeout(TRANSACTION_TIMEOUT).start().await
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
    let run = |line| dev.home.output(&words(line), 0);
    let (records, notes) = run("consume t");
    assert!(records == "kept\n" && notes.contains("an open transaction holds back"), "{records} {notes}");
    for (command, expected) in [
        ("consume t --from -1", "kept\n"),
        ("consume t --until 5", "kept\n"),
        ("consume t --until end", "kept\n"),
        ("consume t --until 2999-01-01", "kept\n"),
        ("consume t --group g --no-follow", "kept\n"),
        ("replay t --flat-out", "kept\n"),
        ("replay t --flat-out --into w", ""),
    ] {
        let (records, notes) = run(command);
        assert_eq!(records, expected, "{command}");
        assert!(
            notes.contains("stopped at an open transaction") && notes.contains("holds back"),
            "{command}: {notes}"
        );
    }
    assert_eq!(run("consume t --until 4").1, "1 record, stopped by --until\n");
    let notes = dev.home.expect_failure(&words("get t z"), 7);
    assert!(notes.contains("quire consume t --partition 0 --from 4 --uncommitted"), "{notes}");
    let warning = dev.home.spawn(&words("get t k")).error_line();
    assert!(
        warning.contains("a record at offset 4 whose transaction, or an earlier one, is still open"),
        "{warning}"
    );
    let reader = client.key_reader("t", "k").retry_timeout(std::time::Duration::from_secs(2));
    let error = runtime.block_on(reader.latest()).expect_err("the transaction stays open");
    assert!(error.to_string().contains("is still open"), "{error}");
    assert!(run("group reset g --to end --dry-run").1.contains("the start of an open transaction"));
    let mut conditional = dev.home.spawn(&words("produce t --key k --if-key-offset 0 later"));
    for command in [
        "consume t --uncommitted",
        "consume t --group u --no-follow --uncommitted",
        "replay t --flat-out --uncommitted",
    ] {
        assert_eq!(run(command).0, "kept\ndropped\npending\n", "{command}");
    }
    let warning = conditional.error_line();
    assert!(warning.contains("waits") && warning.contains("is still open"), "{warning}");
    conditional.signal(Signal::KILL);
    conditional.end();
    block_until("the transaction is named", || {
        run("group explain g").0.contains("transaction \"billing-1\" of user")
    });
    assert!(run("group explain g").0.contains("committed reads stop at offset 4"));
    assert!(!run("group explain u").0.contains("transaction"), "this group has read past it");
    let kept = run("topic trim t --before end --dry-run").1;
    assert!(
        kept.contains("1 record before that position stay: a trim stops at an open transaction"),
        "{kept}"
    );

    let browser = Browser::sign_in(&dev);
    let stream = |path: &str| {
        let stream = browser.send("GET", path, "");
        stream.set_read_timeout(Some(HANG_TIMEOUT)).expect("it is open");
        BufReader::new(stream).lines()
    };
    events_until(&mut stream("/group/stream?name=g"), "quire transaction abort billing-1");
    events_until(&mut stream("/group-list/events"), "waits for a transaction");
    let held = "An open transaction holds back the records of partition 0 from offset 4 on";
    let page = events_until(&mut stream("/topics/t/records/events"), "This page shows");
    assert!(page.contains(held), "{page}");
    for (path, is_held) in [
        ("/topics/t/records/events?until=2999-01-01", true),
        ("/topics/t/records/events?partition=0&until=5", true),
        ("/topics/t/records/events?partition=0&until=4", false),
    ] {
        let end =
            if is_held { "The search stopped at an open transaction" } else { "The search is complete" };
        let found = events_until(&mut stream(path), end);
        assert_eq!(found.contains(held), is_held, "{path}: {found}");
    }
    assert!(page.contains("kept") && !page.contains("dropped") && !page.contains("pending"), "{page}");
    assert_responds(browser.send("GET", "/topics/t/records/0/2", ""), "transaction was aborted");
    assert_responds(
        browser.send("GET", "/topics/t/records/0/4", ""),
        "the transaction that is open from offset 4 on",
    );
    let mut tail = stream("/topics/t/records/events?tail=true");
    assert!(events_until(&mut tail, "Waiting for new records").contains(held));
    let replay = "/replay/events?topic=t&from=30m&speed=flat-out";
    let played = Vec::from_iter(stream(replay).map_while(Result::ok).take_while(|line| line != "event: end"));
    let cursor = played.iter().rev().find_map(|line| line.strip_prefix("id: ")).expect("a cursor");
    runtime.block_on(open.commit()).expect("it commits");
    assert!(events_until(&mut tail, "1 record arrived").contains("pending"));
    let skipped = "This replay may have skipped records";
    events_until(&mut stream(&format!("{replay}&cursor={cursor}")), skipped);
    let again = events_until(&mut stream(replay), "event: end");
    assert!(again.contains("pending") && !again.contains(skipped), "{again}");

    // risingwave#24720: a consumer that commits the offset after its last record stays before the marker.
    run("group reset g --topic t --to 5 --yes");
    block_until("no record waits", || run("group explain g").0.contains("it has processed all records"));
    assert!(run("group describe g").0.contains("lag 0 records"));
    run("group reset g --topic t --to 4 --yes");
    assert!(run("group describe g").0.contains("lag 2 records"));
}
