//! Earlier releases stored batches with malformed records. Every reading command reports and skips them.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use quire_protocol::batch::{self, BatchBuilder, BatchHeader, Compression, Header, Record, TimestampType};
use quire_protocol::{LeaderEpoch, Offset, Timestamp};
use quire_storage::disk::OsDisk;
use quire_storage::{AppendContext, JobOptions, Log, LogOptions, NewBatch, inspect};

use crate::support::{Dev, Home, path, text};

/// Builds a batch with these keys, applies `change`, and recomputes the checksum.
fn forge_batch(keys: &[&'static str], headers: usize, change: impl FnOnce(&mut [u8])) -> NewBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    for key in keys {
        let headers = vec![Header { key: "retry".into(), value: None }; headers];
        builder.push(&Record { headers, ..Record::new(*key, "v") }, Timestamp(5)).expect("it fits");
    }
    let mut bytes = BytesMut::from(builder.finish().expect("nothing to compress"));
    change(&mut bytes);
    batch::seal(&mut bytes);
    NewBatch { header: BatchHeader::check(&bytes).expect("its header is right"), bytes }
}

/// Appends to the only partition of a stopped broker, bypassing validation.
fn append(data: &Path, batches: Vec<NewBatch>) {
    let topic =
        std::fs::read_dir(data.join("topics")).expect("there are topics").next().expect("there is one");
    let dir = topic.expect("it can be listed").path().join("0");
    let disk = Arc::new(OsDisk);
    let partition =
        inspect::inspect(&*disk, &dir).expect("it is a log").partition.expect("its manifest is intact");
    let (mut log, _) = Log::open(disk, &dir, partition, LogOptions::default()).expect("it is intact");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    let context = AppendContext {
        leader_epoch: log.reader().epochs().epoch_at(Offset::ZERO).unwrap_or(LeaderEpoch(1)),
        may_set_back: false,
        now: Timestamp(now.as_millis() as i64),
        high_watermark: log.high_watermark(),
        timestamp_type: TimestampType::CreateTime,
    };
    // The first attempt may only request preallocation.
    if let Err(error) = log.append(batches, context) {
        log.run_jobs(JobOptions { sync: true });
        log.append(error.batches, context).expect("there is room");
    }
    log.run_jobs(JobOptions { sync: true });
    log.set_high_watermark(log.durable_end());
    log.close().expect("the disk is healthy");
}

/// Offsets 1 to 2, the last of 3 to 4, and 6 cannot be read. Offset 5 has 1,025 headers.
fn data_with_bad_batches() -> (Home, Home) {
    let data = Home::new();
    let dev = Dev::start_in(Home::new(), &["--data", path(data.path())]);
    dev.create_topic("t", "1");
    dev.home.run_with_stdin(&["produce", "t"], "first\n");
    let home = dev.stop().0;
    let false_gzip = |keys| forge_batch(keys, 0, |bytes| bytes[22] = Compression::Gzip.number());
    let last_malformed = forge_batch(&["c", "d"], 0, |bytes| bytes[bytes.len() - 1] = 2);
    append(
        data.path(),
        vec![false_gzip(&["a", "b"]), last_malformed, forge_batch(&["e"], 1025, |_| {}), false_gzip(&["f"])],
    );
    (home, data)
}

/// Asserts the offsets that a command prints, the batches that it skips, and its exit code.
#[track_caller]
fn assert_reads(home: &Home, command: &[&str], offsets: &str, skipped: &[&str]) {
    let output = home.quire(&[command, &["--format", "%o "]].concat()).output().expect("it runs");
    let errors = text(&output.stderr);
    let named = errors.split("partition 0 of \"t\" has an unreadable batch at offsets ").skip(1);
    let named: Vec<_> = named.filter_map(|rest| rest.split(": ").next()).collect();
    let code = Some(i32::from(!skipped.is_empty()));
    let printed = text(&output.stdout);
    assert_eq!((printed.trim(), &named[..], output.status.code()), (offsets, skipped, code), "{errors}");
}

#[test]
fn readers_report_and_skip_unreadable_batches() {
    let (home, data) = data_with_bad_batches();
    let all = ["1 to 2", "3 to 4", "6 to 6"];
    let export = ["log", "export", path(data.path()), "t"];
    assert_reads(&home, &export, "0 3 5", &all);
    assert_reads(&home, &[&export[..], &["--from", "3", "--until", "4"]].concat(), "3", &[]);
    assert!(home.stdout(&["log", "verify", path(data.path())]).contains("intact"));

    let dev = Dev::start_in(home, &["--data", path(data.path())]);
    let home = &dev.home;
    assert_reads(home, &["consume", "t"], "0 3 5", &all);
    assert_reads(home, &["consume", "t", "--merge-by-time"], "0 3 5", &all);
    assert_reads(home, &["consume", "t", "--until", "1"], "0", &[]);
    assert_reads(home, &["consume", "t", "--from", "2", "--until", "4"], "3", &all[..1]);
    assert_reads(home, &["replay", "t", "--flat-out"], "0 3 5", &all);
    assert_eq!(home.json(&["replay", "t", "--dry-run", "-n", "9", "--json"])[0]["records"], 3);
    let group = ["consume", "t", "--group", "g", "--from", "beginning", "--no-follow"];
    assert_reads(home, &group, "0 3 5", &all);
    home.run_with_stdin(&["produce", "t"], "last\n");
    assert_reads(home, &group, "7", &[]);

    home.stdout(&["topic", "create", "copy"]);
    home.stdout(&["replay", "t", "--from", "5", "--until", "6", "--flat-out", "--into", "copy"]);
    assert!(home.stdout(&["consume", "copy", "--json"]).matches("retry").count() >= 1025);
}
