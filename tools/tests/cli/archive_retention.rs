//! How records leave the archive: by retention, when it is turned off, and with their topic.

use std::path::Path;

use quire_client::Record;
use quire_test_support::block_until;
use serde_json::Value;

use crate::support::{Dev, Home, error_text, numbered, path, words};

fn has_frames(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "frames")
        || std::fs::read_dir(path).into_iter().flatten().flatten().any(|entry| has_frames(&entry.path()))
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn records_stay_without_copying_until_retention_or_deletion() {
    let bucket = Home::new();
    let dev = Dev::start_in(Home::new(), &["--ephemeral", "--archive", path(bucket.path())]);
    let run = |line: &str| dev.home.stdout(&words(line));
    let produce = |numbers| dev.home.run_with_stdin(&words("produce t"), numbered(numbers));
    let wait_for_head = |start: u64, end: u64| {
        block_until("the archive has these offsets", || {
            let status: Value =
                serde_json::from_str(&dev.home.stdout_unchecked(&words("archive status t --json")))
                    .expect("one object");
            let head = &status["topics"][0]["partitions"][0];
            head["start"] == start && head["end"] == end
        })
    };
    run("topic create t --partitions 1 --config archive.interval.ms=100");
    produce(0..5);
    wait_for_head(0, 5);
    run("topic alter t --config remote.log.copy.disable=true");
    produce(5..8);
    assert_eq!(run("consume t"), numbered(0..8));
    run("topic alter t --config retention.bytes=1 --yes");
    wait_for_head(5, 5);
    assert!(has_frames(bucket.path()), "expired objects stay for the grace period");
    run("topic alter t --config retention.bytes=-1 --config remote.log.copy.disable=false");
    wait_for_head(5, 8);

    // The removal waits for a catalog, which follows the shortest interval.
    run("topic create idle --partitions 1 --config archive.interval.ms=100");
    run("topic create other --partitions 1");
    dev.home.run_with_stdin(&words("produce other"), numbered(0..1));
    run("archive checkpoint");
    run("topic delete other --purge");
    run(
        "topic alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true --yes",
    );
    block_until("the objects of both topics are removed", || !has_frames(bucket.path()));
    assert_eq!(run("consume t"), numbered(5..8));
}

#[test]
fn compaction_and_the_key_index_are_refused_only_after_records_have_left_the_disk() {
    let bucket = Home::new();
    let dev = Dev::start_in(Home::new(), &["--ephemeral", "--archive", path(bucket.path())]);
    let run = |line: &str| dev.home.stdout(&words(line));
    run("topic create compacted indexed --partitions 1");
    run("topic create tiered --partitions 1 -c segment.bytes=65536 -c local.retention.bytes=1");

    // The batches of an idempotent producer would stay on the disk for ten minutes.
    let (runtime, client) = dev.connect();
    let producer = runtime.block_on(async { client.producer().idempotent(false).build() });
    for topic in ["compacted", "indexed", "tiered", "tiered", "tiered", "tiered"] {
        let record = Record::new("key", vec![b'x'; 60_000]);
        runtime.block_on(async { producer.send(topic, record).await }).expect("it is acknowledged");
    }
    run("archive checkpoint");
    block_until("a record is only in the archive", || {
        let status = dev.home.stdout_unchecked(&words("archive status tiered --json"));
        let status: Value = serde_json::from_str(&status).expect("one object");
        status["topics"][0]["partitions"][0]["local_start"].as_u64() > Some(0)
    });

    for (topic, setting) in [("compacted", "cleanup.policy=compact"), ("indexed", "key.index.enable=true")] {
        run(&format!("topic alter {topic} -c {setting} --yes"));
        let line = format!("topic alter tiered -c {setting} --unset local.retention.bytes --yes");
        let refusal = error_text(dev.home.quire(&words(&line)).assert().failure().get_output());
        assert!(refusal.contains("only in the archive"), "{refusal}");
    }
    assert_eq!(run("get indexed key --format %o"), "0");
    run("produce compacted new --key key");
    run("archive checkpoint");
}
