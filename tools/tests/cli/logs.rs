//! `quire log`

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_protocol::batch::{
    self, BatchBuilder, BatchHeader, Compression, Marker, ProducerIdentity, Record, TimestampType,
};
use quire_protocol::transaction::{TransactionNumber, TransactionOutcome};
use quire_protocol::{ProducerEpoch, ProducerId, Sequence, Timestamp};
use quire_storage::disk::OsDisk;
use quire_storage::{AppendContext, AppendErrorKind, JobOptions, Log, LogOptions, NewBatch};

use crate::support::{Dev, Home, path, sample_file};

/// Returns a home, and the data directory of a stopped broker that holds the sample.
fn stopped_broker_data() -> (Home, Home) {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    dev.create_topic("flights", "2");
    dev.home.stdout(&["produce", "flights", "--file", path(&sample_file()), "--input", "ndjson"]);
    (dev.stop().0, data)
}

/// The directory of partition 1.
fn partition_dir(data: &Path) -> PathBuf {
    let topics = std::fs::read_dir(data.join("topics")).expect("there are topics");
    let topic = topics.map(|entry| entry.expect("it can be listed").path()).next().expect("there is one");
    topic.join("1")
}

fn segment_file(partition: &Path) -> PathBuf {
    let mut files =
        std::fs::read_dir(partition).expect("it is a directory").map(|entry| entry.expect("listed").path());
    files.find(|file| file.extension().is_some_and(|extension| extension == "log")).expect("it has a segment")
}

fn flip_a_bit(segment: &Path) {
    let mut bytes = std::fs::read(segment).expect("it is there");
    bytes[1000] ^= 1;
    std::fs::write(segment, bytes).expect("it can be written");
}

#[test]
fn a_whole_data_directory_is_inspected_and_verified() {
    let (home, data) = stopped_broker_data();
    let inspected = home.stdout(&["log", "inspect", path(data.path())]);
    assert_eq!(inspected.matches("closed cleanly at offset").count(), 3, "{inspected}");
    assert!(inspected.contains(" SEGMENT ") && inspected.contains(".log"), "{inspected}");
    let verified = home.stdout(&["log", "verify", path(data.path())]);
    assert_eq!(verified.matches(" ✓\n").count(), 3, "{verified}");
    assert!(
        verified.contains("3 logs, ") && verified.ends_with("intact: checksums, offsets and chain\n"),
        "{verified}"
    );

    let logs = home.json(&["log", "verify", path(data.path()), "--json"]);
    let records: u64 = logs[1..].iter().filter_map(|log| log["records"].as_u64()).sum();
    assert_eq!((logs[0]["log"].as_str(), records), (Some("metadata/journal"), 11_045));
    let one = home.json(&["log", "inspect", path(&partition_dir(data.path())), "--json"]);
    assert_eq!(
        (one.len(), &one[0]["partition"], &one[0]["manifest"]["state"]),
        (1, &1.into(), &"intact".into())
    );
}

#[test]
fn a_renamed_topic_has_its_new_name_in_log_lines_and_on_disk() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    dev.create_topic("old", "2");
    dev.home.stdout(&["topic", "delete", "old"]);
    dev.home.stdout(&["topic", "undelete", "old", "--as", "new"]);
    // A record of this size bypasses the journal, which would restore it.
    dev.home.run_with_stdin(&["produce", "new", "--partition", "1"], "x".repeat(200_000) + "\n");

    let segment = std::fs::File::options().write(true).open(segment_file(&partition_dir(data.path())));
    std::os::unix::fs::FileExt::write_all_at(&segment.expect("it is there"), b"damage", 150)
        .expect("it is writable");
    dev.home.stdout_unchecked(&["consume", "new", "--from", "beginning", "--until", "end"]);
    dev.broker.signal(rustix::process::Signal::TERM);
    let logged = crate::support::text(&dev.broker.end().stderr);
    assert!(logged.contains("quire topic elect new --unclean 1") && !logged.contains("old-1"), "{logged}");
    assert!(dev.home.stdout_unchecked(&["log", "inspect", path(data.path())]).contains("new/1"));
}

#[test]
fn a_missing_journal_is_reported_until_the_operator_accepts_the_loss() {
    let data = Home::new();
    let flags = ["--data", path(data.path())];
    let verify = ["log", "verify", path(data.path())];
    let dev = Dev::start_in(Home::new(), &flags);
    dev.create_topic("orders", "1");
    for value in ["first\n", "second\n"] {
        dev.home.run_with_stdin(&["produce", "orders"], value);
    }
    dev.broker.signal(rustix::process::Signal::KILL);
    dev.broker.end();
    let mut files = std::fs::read_dir(data.path()).expect("it is there").map(|entry| entry.expect("listed"));
    let ring = files.find(|file| file.file_name().to_string_lossy().starts_with("journal-"));
    std::fs::remove_file(ring.expect("a crash leaves it").path()).expect("it is writable");
    assert!(dev.home.output(&verify, 1).1.contains("journal is damaged or missing"));

    let (home, _) = Dev::start_in(dev.home, &flags).stop();
    let note = data.path().join("records-may-be-lost");
    assert!(home.output(&verify, 1).1.contains(path(&note)));
    let dev = Dev::start_in(home, &flags);
    let is_reported = || dev.home.status(&[]).to_string().contains("may have lost acknowledged records");
    assert!(is_reported());
    assert_eq!(dev.home.status(&[])["is_well"], false);

    std::fs::remove_file(note).expect("it is writable");
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while is_reported() {
        assert!(std::time::Instant::now() < deadline, "the report ends");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    dev.stop().0.output(&verify, 0);
}

/// A power loss takes the pages of a segment that only the journal has made durable.
#[test]
fn records_that_are_only_in_the_journal_are_read_and_recovered() {
    let data = Home::new();
    let flags = ["--data", path(data.path())];
    let dev = Dev::start_in(Home::new(), &flags);
    dev.create_topic("orders", "2");
    let produce = |text| dev.home.run_with_stdin(&["produce", "orders", "--partition", "1"], text);
    produce("first\n");
    let segment = segment_file(&partition_dir(data.path()));
    let before = std::fs::read(&segment).expect("it is there");
    produce("second\n");
    dev.broker.signal(rustix::process::Signal::KILL);
    dev.broker.end();
    std::fs::write(&segment, before).expect("it can be written");

    let exported = dev.home.stdout(&["log", "export", path(data.path()), "orders"]);
    assert_eq!(exported.lines().count(), 2, "{exported}");
    assert_eq!(
        dev.home.stdout(&["log", "inspect", path(&partition_dir(data.path())), "--records"]),
        exported
    );

    let (home, _) = Dev::start_in(dev.home, &flags).stop();
    let mut names =
        std::fs::read_dir(data.path()).expect("it is there").map(|entry| entry.expect("listed").file_name());
    assert!(!names.any(|name| name.to_string_lossy().contains("journal-")));

    assert_eq!(home.stdout(&["log", "export", path(data.path()), "orders"]), exported);
}

#[test]
fn records_are_shown_of_all_logs_of_one_or_of_a_segment() {
    let (home, data) = stopped_broker_data();
    let partition = partition_dir(data.path());
    let records = |path: &Path| home.stdout(&["log", "inspect", crate::support::path(path), "--records"]);
    let all = records(data.path());
    assert_eq!(all.lines().count(), 11_045);
    assert_eq!(all, home.stdout(&["log", "export", path(data.path()), "flights"]));
    let of_partition = records(&partition);
    assert!(of_partition.starts_with(r#"{"topic":"flights","partition":1,"offset":0,"#), "{of_partition}");
    assert_eq!(records(&segment_file(&partition)), of_partition, "it has one segment");
    let missing = home.expect_failure(&["log", "inspect", path(&data.file("no.log", ""))], 1);
    assert!(missing.contains("no.log is not a segment of this log"), "{missing}");

    let log = &home.json(&["log", "inspect", path(&segment_file(&partition)), "--json"])[0];
    let (last, end) = (&log["segments"][0], &log["closed_at"]["next_offset"]);
    assert_eq!((&last["end_offset"], &last["sealed"]), (end, &false.into()));
    assert!(last["last_append_time"].as_i64() > Some(1_700_000_000_000), "{last}");
}

#[test]
fn a_flipped_bit_is_found_at_its_byte_and_is_exit_code_1() {
    let (home, data) = stopped_broker_data();
    let partition = partition_dir(data.path());
    let file = segment_file(&partition);
    flip_a_bit(&file);

    for dir in [data.path(), &partition] {
        let (out, _) = home.output(&["log", "verify", path(dir)], 1);
        assert!(out.contains(&format!("{} at byte ", file.display())), "{out}");
        assert!(out.contains("DAMAGED: 1 log\n"), "{out}");
        assert!(out.contains("damaged. The broker serves what is intact"), "{out}");
    }
    let ran = home.quire(&["log", "verify", path(&partition), "--json"]).assert().failure().code(1);
    let log: serde_json::Value = serde_json::from_slice(&ran.get_output().stdout).expect("one object");
    assert_eq!((&log["intact"], &log["finding"]["kind"]), (&false.into(), &"corruption".into()));
}

#[test]
fn directory_without_logs_is_an_error() {
    let home = Home::new();
    let failure = home.expect_failure(&["log", "verify", path(home.path())], 1);
    assert!(failure.contains("holds no log") && failure.contains("data directory"), "{failure}");
    let failure = home.expect_failure(&["log", "inspect", "/nowhere/at/all"], 1);
    assert!(failure.contains("no such file or directory"), "{failure}");
}

#[test]
fn a_running_brokers_directory_is_warned_about() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    let (_, err) = dev.home.output(&["log", "inspect", path(data.path())], 0);
    assert!(err.contains("a broker has this directory open"), "{err}");
}

#[test]
fn export_starts_at_a_log_start_inside_a_batch() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    dev.create_topic("t", "1");
    // The deleted record is later than the first one that is kept.
    let records = [("deleted", 3000), ("early", 1000), ("late", 2000)];
    let lines = records.map(|(value, time)| format!("{{\"value\":\"{value}\",\"timestamp\":{time}}}\n"));
    dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson"], lines.concat());
    dev.home.stdout(&["topic", "trim", "t", "--before", "1", "--yes"]);
    let home = dev.stop().0;
    for (from, expected) in
        [("beginning", "early late "), ("-3", "early late "), ("1970-01-01T00:00:04Z", "")]
    {
        let export = ["log", "export", path(data.path()), "t", "--from", from, "--format", "%s "];
        assert_eq!(home.stdout(&export), expected, "{from}");
    }
    let (out, err) = home.output(
        &["log", "export", path(data.path()), "t", "--from", "1970-01-01T00:00:02Z", "--format", "%s "],
        1,
    );
    assert!(out == "late " && err.contains("were deleted"), "{out}{err}");
    home.stdout(&["log", "verify", path(data.path())]);
}

#[test]
fn logs_are_labelled_with_topic_name() {
    let (home, data) = stopped_broker_data();
    for command in ["inspect", "verify"] {
        for (dir, of_topic) in [(data.path().to_owned(), 2), (partition_dir(data.path()), 1)] {
            let shown = home.stdout(&["log", command, path(&dir)]);
            assert!(shown.contains("flights/1 (") && shown.contains("…)"), "{shown}");
            let logs = home.json(&["log", command, path(&dir), "--json"]);
            assert_eq!(logs.iter().filter(|log| log["topic"] == "flights").count(), of_topic);
        }
    }
}

#[test]
fn missing_log_is_reported_as_damage() {
    let (home, data) = stopped_broker_data();
    let lost = partition_dir(data.path()).with_file_name("0");
    std::fs::remove_dir_all(&lost).expect("it was there");
    for is_empty_there in [false, true] {
        if is_empty_there {
            std::fs::create_dir(&lost).expect("it can be made");
        }
        for command in ["inspect", "verify"] {
            let (out, _) = home.output(&["log", command, path(data.path())], 1);
            assert!(out.contains("flights/0 (") && out.contains("its log is missing"), "{out}");
            assert!(out.contains("flights/1 ("), "the others are shown all the same: {out}");
        }
    }
    let topic = lost.parent().expect("a topic's directory");
    std::fs::remove_dir_all(topic).expect("it was there");
    let (out, _) = home.output(&["log", "verify", path(data.path()), "--json"], 1);
    assert_eq!(out.matches("\"missing\":true").count(), 2, "{out}");
}

#[test]
fn orphaned_directory_is_reported() {
    let (home, data) = stopped_broker_data();
    let topic = partition_dir(data.path()).with_file_name("");
    let stray = data.path().join("topics").join("ab".repeat(16)).join("0");
    std::fs::create_dir_all(&stray).expect("a new folder");
    let passed_over = home.stdout(&["log", "verify", path(data.path())]);
    assert!(passed_over.contains("/0: no topic owns this directory"), "{passed_over}");
    assert!(passed_over.ends_with("intact: checksums, offsets and chain\n"), "no damage: {passed_over}");
    let third = topic.join("2");
    std::fs::create_dir(&third).expect("a new folder");
    for file in std::fs::read_dir(topic.join("1")).expect("there") {
        let file = file.expect("listed");
        std::fs::copy(file.path(), third.join(file.file_name())).expect("room");
    }
    let (out, _) = home.output(&["log", "verify", path(data.path())], 1);
    assert!(out.contains("/2: no topic owns this directory"), "{out}");
}

#[test]
fn records_are_exported_as_they_are_consumed() {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    let home = &dev.home;
    home.stdout(&["topic", "create", "flights", "--partitions", "2"]);
    home.stdout(&["produce", "flights", "--file", path(&sample_file()), "--input", "ndjson"]);
    let consumed = home.consume_by_partition("flights", 2);
    let by_time = ["--from", "2013-01-08", "--until", "2013-01-09"];
    let on_one_day = home.stdout(&[&["consume", "flights", "--no-follow", "--json"][..], &by_time].concat());
    let running = home.expect_failure(&["log", "export", path(data.path()), "flights"], 1);
    assert!(running.contains("a broker runs in") && running.contains("quire consume"), "{running}");

    let home = dev.stop().0;
    let sorted = |text: &str| {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    let state = || {
        let mut files = Vec::new();
        let mut folders = vec![data.path().to_owned()];
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).expect("a folder") {
                let entry = entry.expect("listed");
                let meta = entry.metadata().expect("it is there");
                if meta.is_dir() {
                    folders.push(entry.path());
                }
                files.push((entry.path(), meta.len(), meta.modified().expect("Linux knows")));
            }
        }
        files.sort();
        files
    };
    let before = state();
    let export =
        |more: &[&str]| home.stdout(&[&["log", "export", path(data.path()), "flights"][..], more].concat());
    let exported = export(&[]);
    assert_eq!(exported.lines().count(), 11_045);
    assert!(exported == consumed, "the same bytes");
    assert!(sorted(&export(&by_time)) == sorted(&on_one_day), "positions mean the same");
    let last = export(&["--partition", "1", "--from", "-3", "--format", "%p:%o\n"]);
    let line = last.lines().next().expect("three lines");
    assert!(last.lines().count() == 3 && line.starts_with("1:"), "{last}");
    assert_eq!(export(&["-p", "0", "--from", "5", "--until", "7", "--format", "%o "]), "5 6 ");
    assert_eq!(state(), before, "nothing was changed");

    let beyond = home.expect_failure(&["log", "export", path(data.path()), "flights", "-p", "2"], 1);
    assert!(beyond.contains("no partition 2: topic \"flights\" has 2 partitions"), "{beyond}");
    let unknown = home.expect_failure(&["log", "export", path(data.path()), "fligths"], 1);
    assert!(
        unknown.contains("no topic \"fligths\"") && unknown.contains("did you mean \"flights\"?"),
        "{unknown}"
    );
}

#[test]
fn export_continues_after_corruption() {
    let (home, data) = stopped_broker_data();
    flip_a_bit(&segment_file(&partition_dir(data.path())));
    let ran = home.quire(&["log", "export", path(data.path()), "flights"]).assert().failure().code(1);
    let (out, err) = (&ran.get_output().stdout, crate::support::text(&ran.get_output().stderr));
    assert!(err.contains("at byte ") && err.contains("were on disk and are damaged"), "{err}");
    let records = crate::support::text(out).lines().count();
    assert!(records > 0 && records < 11_045, "{records}");

    let lost = partition_dir(data.path()).with_file_name("0");
    std::fs::remove_dir_all(lost).expect("it was there");
    let ran =
        home.quire(&["log", "export", path(data.path()), "flights", "-p", "0"]).assert().failure().code(1);
    assert!(crate::support::text(&ran.get_output().stderr).contains("its log is missing"));
}

/// Appends a committed, an aborted and an open transaction to a log. The value of each one's record names its state.
fn append_transactions(dir: &Path) {
    let report = quire_storage::inspect::inspect(&OsDisk, dir).expect("there is a log");
    let partition = report.partition.expect("it has a manifest");
    let (mut log, _) =
        Log::open(Arc::new(OsDisk), dir, partition, LogOptions::default()).expect("it is intact");
    let (producer, now) = (ProducerIdentity { id: ProducerId(7), epoch: ProducerEpoch(0) }, Timestamp(1));
    let transactions = [
        ("committed", Some(TransactionOutcome::Commit)),
        ("aborted", Some(TransactionOutcome::Abort)),
        ("open", None),
    ];
    let mut encoded = Vec::new();
    for (number, (value, outcome)) in (0..).zip(transactions) {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push(&Record::new("k", value), now).expect("it fits");
        let mut bytes =
            builder.finish_numbered(Some((producer, Sequence(number)))).expect("it fits").to_vec();
        batch::mark_transactional(&mut bytes);
        encoded.push(bytes);
        let marker = outcome.map(|outcome| Marker { producer, number: TransactionNumber(number), outcome });
        encoded.extend(marker.map(|marker| marker.encode(now).to_vec()));
    }
    let new_batch = |bytes: &Vec<u8>| NewBatch {
        header: BatchHeader::check(bytes).expect("it was built"),
        bytes: bytes[..].into(),
    };
    let mut batches = encoded.iter().map(new_batch).collect();
    let context = AppendContext {
        leader_epoch: report.epochs.last().map(|start| start.epoch).unwrap_or_default(),
        now,
        may_set_back: false,
        high_watermark: log.high_watermark(),
        timestamp_type: TimestampType::CreateTime,
    };
    while let Err(refused) = log.append(batches, context) {
        assert_eq!(refused.kind, AppendErrorKind::NoSpaceYet);
        batches = refused.batches;
        log.run_jobs(JobOptions { sync: false });
    }
    log.close().expect("the disk works");
}

#[test]
fn export_writes_only_committed_records_and_no_command_writes_a_marker() {
    let (home, data) = stopped_broker_data();
    let partition = partition_dir(data.path());
    append_transactions(&partition);
    let export = ["log", "export", path(data.path()), "flights", "-p", "1", "--format", "%s ", "--from"];
    let (out, err) = home.output(&[&export[..], &["-1"]].concat(), 0);
    assert_eq!(out, "committed ");
    assert!(err.contains("left out 1 record of transactions without an outcome"), "{err}");
    assert_eq!(home.stdout(&[&export[..], &["-3", "--uncommitted"]].concat()), "committed aborted open ");
    assert_eq!(home.stdout(&["log", "inspect", path(data.path()), "--records"]).lines().count(), 11_045 + 3);
    let verified = home.stdout(&["log", "verify", path(&partition)]);
    assert!(
        verified.contains("1 committed, 1 aborted, 1 open, the oldest by producer 7 from offset "),
        "{verified}"
    );
    let inspected = home.stdout(&["log", "inspect", path(data.path())]);
    assert_eq!(inspected.matches("index of transactions: intact").count(), 1, "{inspected}");
}
