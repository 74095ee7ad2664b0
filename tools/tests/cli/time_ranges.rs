//! Every way to read a range of time, compared with a filter over the whole log.

use std::assert_matches;
use std::ops::Range;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use quire_client::{
    Client, ConsumeError, Offset, PartitionIndex, Position, Profile, Record, Speed, Timestamp,
};
use quire_command::time;
use quire_test_support::block_until;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::dev_console::{Browser, read_all};
use crate::downloads::download_from;
use crate::support::{Dev, Home, TRANSACTION_TIMEOUT, path, text, words};

const START_MS: i64 = 1_371_081_600_000;
const RECORDS: usize = 400;
const RECORDS_PER_FLUSH: usize = 8;
/// With this padding a partition has several segments of 64 KiB, or several spans of one large segment.
const PADDING_BYTES: usize = 4000;
const TRIMMED_OFFSETS: u64 = 30;
/// The time that a busy machine may add to a paced replay.
const SLACK: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Log {
    Plain,
    Trimmed,
    Transactional,
    Compacted,
    Archived,
}

/// A record's partition and offset.
type Place = (u32, u64);

/// A topic's records and the ranges to read. The records are a second apart, unless they are late, early, equal, absent or absurd.
#[derive(Debug, Clone)]
struct Case {
    timestamps: Vec<i64>,
    ranges: Vec<Range<i64>>,
}

fn case() -> impl Strategy<Value = Case> {
    let timestamp = |index: i64| {
        let ordinary = START_MS + index * 1000;
        prop_oneof![
            80 => Just(ordinary),
            6 => (1..300_000i64).prop_map(move |late| ordinary - late),
            3 => (1..300_000i64).prop_map(move |early| ordinary + early),
            8 => Just(ordinary - ordinary % 20_000),
            1 => Just(-1),
            2 => prop::sample::select(vec![0, ordinary / 1000, ordinary * 1000, i64::MAX]),
        ]
    };
    let range = (-2..22i64, 1..8i64)
        .prop_map(|(from, length)| START_MS + from * 20_000..START_MS + (from + length) * 20_000);
    (Vec::from_iter((0..RECORDS as i64).map(timestamp)), prop::collection::vec(range, 3))
        .prop_map(|(timestamps, ranges)| Case { timestamps, ranges })
}

struct Topic {
    name: String,
    case: Case,
    /// The readable records with their timestamps.
    records: Vec<(Place, i64)>,
    deleted_timestamps: Vec<i64>,
}

impl Topic {
    fn expected(&self, range: &Range<i64>) -> Vec<Place> {
        sorted(
            self.records.iter().filter(|(_, timestamp)| range.contains(timestamp)).map(|(place, _)| *place),
        )
    }

    /// Checks that a read reports deleted records if the range has lost some, and never if all deleted records are older.
    fn check_deletion_report(&self, range: &Range<i64>, is_reported: bool) {
        let is_right = match is_reported {
            true => self.deleted_timestamps.iter().any(|timestamp| *timestamp >= range.start),
            false => !self.deleted_timestamps.iter().any(|timestamp| range.contains(timestamp)),
        };
        assert!(is_right, "reported: {is_reported} for {range:?} of {}: {:?}", self.name, self.case);
    }

    fn check(&self, way: &str, range: &Range<i64>, read: Vec<Place>) {
        assert_eq!(
            sorted(read),
            self.expected(range),
            "{way} for {range:?} of {}: {:?}",
            self.name,
            self.case
        );
    }
}

fn sorted(places: impl IntoIterator<Item = Place>) -> Vec<Place> {
    let mut places = Vec::from_iter(places);
    places.sort_unstable();
    places
}

fn places_in(ndjson: &str) -> Vec<Place> {
    let place = |line| {
        let record: Value = serde_json::from_str(line).expect(line);
        (
            record["partition"].as_u64().expect("a partition") as u32,
            record["offset"].as_u64().expect("an offset"),
        )
    };
    ndjson.lines().map(place).collect()
}

fn range_flags(range: &Range<i64>) -> String {
    format!("--from {} --until {}", time::show(Timestamp(range.start)), time::show(Timestamp(range.end)))
}

struct Rig {
    dev: Dev,
    runtime: Runtime,
    client: Client,
}

impl Rig {
    fn start(flags: &[&str]) -> Rig {
        let dev = Dev::start_in(Home::new(), flags);
        let runtime = Runtime::new().expect("a runtime");
        let profile = Profile::load_file(&dev.home.path().join("config/quire/profiles/dev.toml"));
        let client =
            runtime.block_on(Client::connect_with(profile.expect("it exists"))).expect("it connects");
        Rig { dev, runtime, client }
    }

    fn write(&self, log: Log, case: &Case) {
        let settings = match log {
            Log::Plain | Log::Trimmed | Log::Transactional => "",
            Log::Compacted => {
                " -c segment.bytes=65536 -c cleanup.policy=compact -c min.cleanable.dirty.ratio=0 -c archive.interval.ms=100"
            }
            Log::Archived => {
                " -c segment.bytes=65536 -c archive.interval.ms=100 -c local.retention.bytes=200000"
            }
        };
        let name = format!("{log:?}");
        let create = format!(
            "topic create {name} --partitions 2 -c message.timestamp.after.max.ms={}{settings}",
            i64::MAX
        );
        self.dev.home.stdout(&words(&create));

        let record = |(index, timestamp): (usize, &i64)| {
            Record::new(format!("key-{}", index % 250), vec![b'x'; PADDING_BYTES])
                .with_timestamp(Timestamp(*timestamp))
        };
        let records = Vec::from_iter(case.timestamps.iter().enumerate().map(record));
        self.runtime.block_on(async {
            if log == Log::Transactional {
                let builder = self.client.producer().transactional("writer").timeout(TRANSACTION_TIMEOUT);
                let mut producer = builder.start().await.expect("it starts");
                for (index, records) in records.chunks(4 * RECORDS_PER_FLUSH).enumerate() {
                    let transaction = producer.transaction().await.expect("it begins");
                    for record in records {
                        transaction.enqueue(&name, record.clone()).await.expect("it is enqueued");
                    }
                    transaction.send(&name, records[0].clone()).await.expect("it is sent");
                    match index % 3 {
                        1 => transaction.abort().await.expect("it aborts"),
                        _ => transaction.commit().await.expect("it commits"),
                    }
                }
                return;
            }
            // The batches of an idempotent producer would stay on the disk for ten minutes.
            let producer = self.client.producer().idempotent(log != Log::Archived).build();
            for records in records.chunks(RECORDS_PER_FLUSH) {
                for record in records {
                    drop(producer.enqueue(&name, record.clone()).await.expect("it is enqueued"));
                }
                producer.flush().await.expect("it is acknowledged");
            }
        });
    }

    /// Brings the written log into its final form, and reads it whole.
    fn settle(&self, log: Log, case: Case) -> Topic {
        let name = format!("{log:?}");
        let read_all = || {
            let record = |record: &Value| {
                (places_in(&record.to_string())[0], record["timestamp"].as_i64().unwrap_or(-1))
            };
            Vec::from_iter(self.dev.home.json(&["consume", &name, "--json"]).iter().map(record))
        };
        let mut deleted_timestamps = Vec::new();
        match log {
            Log::Plain => {}
            Log::Trimmed => {
                deleted_timestamps.extend(
                    read_all().iter().filter(|(place, _)| place.1 < TRIMMED_OFFSETS).map(|record| record.1),
                );
                self.dev.home.stdout(&words(&format!("topic trim {name} --before {TRIMMED_OFFSETS} --yes")));
            }
            Log::Transactional => block_until("the last markers are written", || {
                read_all().len() == 8 * (4 * RECORDS_PER_FLUSH + 1) + RECORDS % (4 * RECORDS_PER_FLUSH) + 1
            }),
            Log::Compacted => block_until("both partitions are compacted", || {
                let records = read_all();
                (0..2).all(|partition| !records.iter().any(|(place, _)| *place == (partition, 0)))
            }),
            Log::Archived => block_until("old segments are only in the archive", || {
                let status = self.dev.home.stdout_unchecked(&["archive", "status", &name, "--json"]);
                let status: Value = serde_json::from_str(&status).expect("one object");
                (0..2).all(|partition| {
                    status["topics"][0]["partitions"][partition]["local_start"].as_u64() > Some(0)
                })
            }),
        }
        Topic { records: read_all(), name, case, deleted_timestamps }
    }

    fn check_client(&self, topic: &Topic, range: &Range<i64>) {
        let [from, until] = [range.start, range.end].map(|time| Position::Timestamp(Timestamp(time)));
        let place = |partition: PartitionIndex, offset: Offset| (partition.0, offset.0);
        self.runtime.block_on(async {
            let consumer = self.client.consumer().topic(&topic.name).from(from).until(until);
            let mut consumer = consumer.build().await.expect("it is built");
            let mut read = Vec::new();
            let mut is_reported = false;
            while let Some(next) = consumer.next().await {
                match next {
                    Ok(record) => read.push(place(record.partition, record.offset)),
                    Err(error) => {
                        assert_matches!(error, ConsumeError::TimeOutOfRange { .. }, "{error}");
                        is_reported = true;
                        consumer.recover(error).expect("it continues");
                    }
                }
            }
            topic.check("the consumer", range, read);
            topic.check_deletion_report(range, is_reported);

            let replay =
                self.client.replay().topic(&topic.name).from(from).until(until).speed(Speed::FlatOut);
            let mut replay = replay.build().await.expect("it is built");
            let mut read = Vec::new();
            while let Some(next) = replay.next().await {
                match next {
                    Ok(record) => read.push(place(record.partition, record.offset)),
                    Err(error) => replay.recover(error).map(drop).expect("it continues"),
                }
            }
            topic.check("the client's replay", range, read);
        });
    }

    fn check_commands(&self, topic: &Topic, range: &Range<i64>) {
        for command in ["consume", "replay --flat-out"] {
            let line = format!("{command} {} --json {}", topic.name, range_flags(range));
            let output = self.dev.home.quire(&words(&line)).output().expect("it runs");
            topic.check_deletion_report(range, !output.status.success());
            match output.status.success() {
                true => topic.check(command, range, places_in(&text(&output.stdout))),
                false => {
                    assert!(text(&output.stderr).contains("were deleted"), "{line}: {}", text(&output.stderr))
                }
            }
        }
    }

    fn check_console(&self, browser: &Browser, topic: &Topic, range: &Range<i64>) {
        let query =
            format!("from={}&until={}", time::show(Timestamp(range.start)), time::show(Timestamp(range.end)));
        let response =
            read_all(browser.send("GET", &format!("/topics/{}/download/csv?{query}", topic.name), ""));
        let is_reported = response.contains("has deleted records of this range");
        topic.check_deletion_report(range, is_reported);
        if !is_reported {
            topic.check(
                "the download",
                range,
                places_in(&download_from(browser, &topic.name, &format!("ndjson?{query}"))),
            );
        }
    }

    /// Checks that a replay ends in the time that its dry run gives.
    fn check_pace(&self, topic: &Topic, flags: &str) {
        let line = format!("replay {} {flags} --json", topic.name);
        let dry_run = self.dev.home.json(&words(&format!("{line} --dry-run")));
        let promised = Duration::from_millis(dry_run[0]["takes_ms"].as_u64().expect("a duration"));
        assert!(promised < SLACK, "{line}: {promised:?} for {:?}", topic.case);

        let start = Instant::now();
        self.dev.home.stdout(&words(&line));
        assert!(start.elapsed() < promised + SLACK, "{line}: {:?} for {:?}", start.elapsed(), topic.case);
    }
}

fn compare_all_ways(logs: &[Log]) {
    let [data, bucket] = [(); 2].map(|()| Home::new());
    let rig = Rig::start(&["--data", path(data.path()), "--archive", path(bucket.path())]);
    let mut runner = TestRunner::default();
    let cases = Vec::from_iter(
        logs.iter().map(|log| (*log, case().new_tree(&mut runner).expect("a case").current())),
    );
    cases.iter().for_each(|(log, case)| rig.write(*log, case));
    let topics = Vec::from_iter(cases.into_iter().map(|(log, case)| (log, rig.settle(log, case))));

    let browser = Browser::sign_in(&rig.dev);
    for (log, topic) in &topics {
        for range in &topic.case.ranges {
            rig.check_client(topic, range);
            rig.check_commands(topic, range);
            rig.check_console(&browser, topic, range);
        }
        if *log != Log::Trimmed {
            rig.check_pace(topic, &format!("--speed 500 {}", range_flags(&topic.case.ranges[0])));
        }
        rig.check_pace(topic, "--speed 500 --max-gap 100ms");

        let newest = rig.dev.home.stdout(&["consume", &topic.name, "--from", "-100", "--json"]);
        let newest_of = |partition| {
            topic
                .records
                .iter()
                .map(|record| record.0)
                .filter(move |place| place.0 == partition)
                .rev()
                .take(100)
        };
        assert_eq!(sorted(places_in(&newest)), sorted((0..2).flat_map(newest_of)), "{log:?}");
    }

    // A stopped broker's directory lacks the records that only the archive has.
    let home = rig.dev.stop().0;
    for (_, topic) in topics.iter().filter(|(log, _)| *log != Log::Archived) {
        for range in &topic.case.ranges {
            let line = format!("log export {} {} {}", path(data.path()), topic.name, range_flags(range));
            let output = home.quire(&words(&line)).output().expect("it runs");
            topic.check("the export", range, places_in(&text(&output.stdout)));
            topic.check_deletion_report(range, !output.status.success());
        }
    }
}

#[test]
fn a_range_of_time_has_exactly_its_records() {
    compare_all_ways(&[Log::Plain, Log::Trimmed, Log::Transactional]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_range_of_time_is_exact_in_compacted_and_archived_logs() {
    compare_all_ways(&[Log::Compacted, Log::Archived]);
}

/// The records are far younger than the retention, and the second trim deletes a record that is later than the oldest remaining one.
#[test]
fn a_trim_of_archived_records_is_reported_for_exactly_their_times() {
    let [data, bucket] = [(); 2].map(|()| Home::new());
    let Rig { dev, runtime, client } =
        &Rig::start(&["--data", path(data.path()), "--archive", path(bucket.path())]);
    let run = |line: &str| dev.home.stdout(&words(line));
    let archived = |field: &str| {
        let status = dev.home.stdout_unchecked(&words("archive status t --json"));
        serde_json::from_str::<Value>(&status).expect("one object")["topics"][0]["partitions"][0][field]
            .as_u64()
    };
    let start = time::now().0 - 1_000_000;
    let is_reported = |from: i64| {
        let line = format!("consume t --from {}", time::show(Timestamp(start + from)));
        let output = dev.home.quire(&words(&line)).output().expect("it runs");
        assert!(output.status.success() || text(&output.stderr).contains("were deleted"), "{output:?}");
        !output.status.success()
    };

    // Each checkpoint uploads one object. The batches of an idempotent producer would stay on the disk for ten minutes.
    run("topic create t --partitions 1 -c segment.bytes=65536 -c local.retention.bytes=1");
    let producer = runtime.block_on(async { client.producer().idempotent(false).build() });
    for times in [[10, 20], [50, 30], [60, 70], [80, 90]] {
        for time in times {
            let record = Record::new("key", vec![b'x'; 60_000]).with_timestamp(Timestamp(start + time));
            runtime.block_on(async { producer.send("t", record).await }).expect("it is acknowledged");
        }
        run("archive checkpoint");
    }
    block_until("two objects are only in the archive", || archived("local_start") >= Some(4));

    // Only the head has the timestamps of a dropped object.
    let bytes = archived("bytes");
    run("topic trim t --before 2 --yes");
    block_until("the first object is dropped", || archived("bytes") < bytes);
    assert_eq!([10, 20, 21].map(is_reported), [true, true, false]);

    // The second object stays, with a trimmed record.
    run("topic trim t --before 3 --yes");
    assert_eq!([40, 50, 51].map(is_reported), [true, true, false]);
}

/// The deleted records are hours later than the remaining ones, so no estimate from those would do.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_new_replica_reports_deleted_records_for_the_same_times_as_its_leader() {
    const HOUR_MS: i64 = 3_600_000;
    let data = Home::new();
    let flags = ["--data", path(data.path()), "--brokers", "3"];
    let Rig { dev, runtime, client } = Rig::start(&flags);
    let run = |line: &str| dev.home.stdout(&words(line));
    let start = time::now().0 - 10 * HOUR_MS;
    let reports = |home: &Home, topic: &str| {
        [5 * HOUR_MS, 5 * HOUR_MS + 1].map(|from| {
            let line = format!("consume {topic} --from {} --no-follow", time::show(Timestamp(start + from)));
            let output = home.quire(&words(&line)).output().expect("it runs");
            assert!(output.status.success() || text(&output.stderr).contains("were deleted"), "{output:?}");
            !output.status.success()
        })
    };

    // A trim deletes whole segments of the first topic. In the second one, the new log starts inside a segment.
    let topics = [("segments", 60_000), ("records", 10)];
    let producer = runtime.block_on(async { client.producer().build() });
    for (topic, bytes) in topics {
        run(&format!("topic create {topic} --partitions 1 --replicas 1 -c segment.bytes=65536"));
        for time in [HOUR_MS, 5 * HOUR_MS, 0, 6 * HOUR_MS] {
            let record = Record::new("key", vec![b'x'; bytes]).with_timestamp(Timestamp(start + time));
            runtime.block_on(async { producer.send(topic, record).await }).expect("it is acknowledged");
        }
        run(&format!("topic trim {topic} --before 2 --yes"));
        assert_eq!(reports(&dev.home, topic), [true, false], "{topic}");

        let leader = || {
            let described = run(&format!("topic describe {topic} --json"));
            serde_json::from_str::<Value>(&described).expect("one object")["partitions"][0]["leader"].as_u64()
        };
        let other = leader().expect("it has a leader") % 3 + 1;
        run(&format!("topic reassign {topic} 0 --replicas {other}"));
        block_until("the new replica leads", || leader() == Some(other));
        assert_eq!(reports(&dev.home, topic), [true, false], "{topic}, after the move");
    }

    let dev = Dev::start_in(dev.stop().0, &flags);
    for (topic, _) in topics {
        assert_eq!(reports(&dev.home, topic), [true, false], "{topic}, after a restart");
    }
}

#[test]
fn timestamps_beyond_the_limits_are_refused() {
    let dev = Dev::with_partitions("t", "1");
    let produce = |offset_ms: i64| {
        let line = format!(r#"{{"value":"v","timestamp":{}}}"#, time::now().0 + offset_ms);
        dev.home.quire(&words("produce t -i ndjson")).write_stdin(line).output().expect("it runs")
    };
    let hour_ms = 3_600_000;
    assert!(produce(hour_ms / 2).status.success() && produce(-10_000 * hour_ms).status.success());
    let refusal = text(&produce(2 * hour_ms).stderr);
    assert!(refusal.contains("message.timestamp.after.max.ms"), "{refusal}");
    assert!(refusal.contains("no other broker confirms that clock"), "{refusal}");
    let status = dev.home.stdout(&words("cluster status --json"));
    assert!(status.contains("timestamps-refused"), "{status}");

    dev.home.stdout(&words(
        "topic alter t -c message.timestamp.after.max.ms=10800000 -c message.timestamp.before.max.ms=3600000",
    ));
    block_until("the leader has the new limits", || produce(2 * hour_ms).status.success());
    let refusal = text(&produce(-2 * hour_ms).stderr);
    assert!(refusal.contains("message.timestamp.before.max.ms"), "{refusal}");
    assert_eq!(dev.home.stdout(&words("consume t")), "v\nv\nv\n");
}
