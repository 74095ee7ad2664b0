//! `quire mirror`, with one broker as the source of another.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};

use quire_client::Record;
use quire_test_support::block_until;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::site::{Site, assert_contains};
use crate::support::{Home, TRANSACTION_TIMEOUT, numbered, path, text};

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn archived_mirror_follows_the_sources_log_start() {
    let a = Site::start(None);
    a.admit_mirrors();
    a.run("topic create t --partitions 1");
    a.produce("t", 0..10);
    let mut b = Site { broker: None, home: Home::new(), kafka: String::new() };
    let bucket = b.home.path().join("bucket");
    std::fs::create_dir(&bucket).expect("the home is writable");
    let source = format!("[mirror.sources.old]\nbootstrap = ['{}']\ntls = false\n", a.kafka);
    b.home.file("quire.toml", format!("{source}[archive]\nurl = '{}'\n", path(&bucket)));
    b.resume();
    b.run("archive enable --yes");
    b.run("mirror start old t");
    b.run("topic alter t --config remote.storage.enable=true");
    block_until("the copy is complete", || b.run("consume t") == numbered(0..10));
    b.run("archive checkpoint");
    a.run("topic trim t --before 3 --yes");
    // A read that overlaps the trim may fail.
    let is_trimmed = || b.command("consume t").output().is_ok_and(|ran| text(&ran.stdout) == numbered(3..10));
    block_until("the mirror has deleted the records", is_trimmed);
}

#[test]
fn planned_move_keeps_records_and_groups_along_a_chain() {
    let (a, b) = Site::pair();
    a.produce("t", 0..10);
    a.run("consume t --group g --no-follow -n 6");
    a.run("topic trim t --before 3 --yes");
    b.admit_mirrors();
    assert_eq!(b.json("mirror start old --all", 0)[0]["created"], true);
    assert_eq!(b.json("mirror start old t", 0)[0]["created"], false);
    let c = Site::start(Some(&b));
    c.run("mirror start old t");
    a.produce("t", 10..12);
    c.await_status("t", "/0/copied_to", 12);
    b.run("mirror status --wait");
    for refused in ["produce t x", "topic trim t --before 5 --yes", "topic alter t --partitions 2"] {
        assert_contains(&b.output(refused, 1).1, &["mirror"]);
    }
    assert_eq!(b.json("mirror promote t", 0)[0]["partitions"][0]["promotion_offset"], 12);
    assert_eq!(
        b.run("mirror compare -c quire.toml"),
        "t   equal\n  partition 0: equal up to offset 12 (9 records)\n  \
         group offsets: 1 equal, 0 behind the source's, 0 ahead\n"
    );
    assert_eq!(b.json("produce t 12", 0)[0]["base_offset"], 12);
    assert_eq!(b.run("consume t --group g --no-follow -n 2"), "6\n7\n");
    assert_eq!(b.compare("t", 0)["groups"][0]["state"], "ahead");
    c.run("mirror promote --all");
    assert_eq!(c.run("consume t --group g --no-follow"), numbered(8..13));
    assert_eq!(c.run("consume t --until 12 --json"), a.run("consume t --json"));

    a.run("produce t late");
    a.run("consume t --group g --no-follow");
    a.run("topic alter t --config retention.ms=1d");
    let report = b.compare("t", 1);
    let differences = [
        "retention.ms: 86400000 on the source, 604800000 here",
        "copying has ended with 1 group offset behind the source's",
    ];
    assert_eq!(report["differences"], json!(differences));
    let message = "the source continues beyond the promotion offset, up to 13";
    assert_eq!(report["partitions"][0]["difference"], json!({ "offset": 12, "message": message }));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn mirror_follows_its_sources_settings_or_halts() {
    let (a, b) = Site::pair();
    a.run("topic create table --partitions 1 --config cleanup.policy=compact");
    b.run("mirror start old --all --no-follow");
    b.run("topic alter t --config retention.bytes=1GiB");
    a.run("topic alter t --config retention.ms=-1");
    a.run("topic alter table --config cleanup.policy=delete");
    b.await_status("table", "/0/halt/kind", "compaction_ended");
    b.await_output("mirror status t", "retention.bytes is -1 at the source and 1073741824 here");
    assert_contains(&b.output("mirror promote t", 1).1, &["quire topic alter t --config retention.bytes=-1"]);
    b.run("topic alter t --config retention.bytes=-1");
    assert_contains(&b.output("mirror promote t", 0).1, &["can still use the source"]);
    assert_eq!(b.compare("t", 0)["differences"], json!([]));

    a.run("topic alter table --config cleanup.policy=compact");
    a.run("topic create late --partitions 1");
    assert_eq!(b.json("mirror start old table", 0)[0]["resumed"], 1);
    assert_contains(&b.output("mirror promote table", 0).1, &["\"late\" of \"old\" was not copied"]);
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn promotion_refuses_a_copy_that_outgrew_its_retention_bytes() {
    let (a, b) = Site::pair();
    b.run("mirror start old t");
    b.run("topic alter t --config segment.bytes=1MiB");
    // The source has one segment, which retention never deletes.
    a.run("topic alter t --config retention.bytes=1000");
    let large = format!("{}\n", "x".repeat(600_000));
    for _ in 0..3 {
        a.command("produce t --compression none").write_stdin(large.clone()).assert().success();
    }
    assert_contains(&b.check("old", 0), &["retention.bytes holds fewer records"]);
    b.await_output("mirror status", "retention.bytes=1000 would delete the oldest records");
    assert_contains(&b.output("mirror promote t", 1).1, &["quire topic alter t --config retention.bytes=18"]);
    b.run("topic alter t --config retention.bytes=2MiB");
    assert_contains(
        &b.output("mirror promote t", 0).1,
        &["retention.bytes is 1000 at the source and 2097152 here"],
    );
    assert_eq!(b.run("consume t"), large.repeat(3));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn promotion_of_all_names_new_and_deleted_topics() {
    let (a, b) = Site::pair();
    a.run("topic create scratch --partitions 1");
    b.run("mirror start old --all --no-follow");
    a.run("topic delete scratch --yes");
    assert_contains(
        &b.output("mirror promote --all", 1).1,
        &["Delete it here too", "promote scratch --force"],
    );
    b.run("topic delete scratch --yes");

    for topic in ["refunds", "taken"] {
        a.run(&format!("topic create {topic} --partitions 1"));
    }
    b.run("topic create taken --partitions 1");
    a.produce("refunds", 0..5);
    assert_contains(
        &b.output("mirror promote --all", 1).1,
        &["\"refunds\", which", "quire mirror start old --all"],
    );
    b.await_output("mirror status", "quire mirror start old refunds");
    b.await_output("cluster status", "lacks topics");
    b.run("mirror start old refunds");
    assert!(!b.run("mirror status").contains("not mirrored"));
    assert_contains(&b.output("mirror promote --all", 0).1, &["\"taken\" of \"old\" was not copied"]);
    assert_eq!(b.run("consume refunds"), numbered(0..5));
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn start_refuses_a_source_that_is_too_old() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut site = Site { broker: None, home: Home::new(), kafka: String::new() };
    site.configure(Some(&listener.local_addr().unwrap().to_string()));
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            std::thread::spawn(move || serve_old_source(socket));
        }
    });
    site.resume();
    for line in ["mirror start old t", "mirror start old --all"] {
        assert_contains(&site.output(line, 1).1, &["does not support Fetch", "Kafka 2.1 or later"]);
    }
    assert_eq!(site.json("topic list", 0), Vec::<Value>::new());
}

/// Plays a broker that describes the topic `t`, and has Fetch only up to version 3.
fn serve_old_source(mut socket: TcpStream) -> io::Result<()> {
    const API_VERSIONS: u8 = 18;
    // Each API has its key and its range of versions: Fetch, ListOffsets, Metadata.
    let versions = [0, 0, 3, 1, 0, 3, 2, 0, 4, 3, 4, 4].map(i16::to_be_bytes).concat();
    let numbers = |numbers: &[i32]| Vec::from_iter(numbers.iter().flat_map(|it| it.to_be_bytes()));
    let metadata = [
        // No throttling, and broker 1 without a rack.
        &numbers(&[0, 1, 1])[..],
        b"\0\x09127.0.0.1",
        &numbers(&[socket.local_addr()?.port().into()]),
        b"\xff\xff",
        // The cluster's id, its controller, and one topic.
        b"\0\x03old",
        &numbers(&[1, 1]),
        b"\0\0\0\x01t\0",
        // One partition, whose leader and only replica is broker 1.
        &numbers(&[1]),
        b"\0\0",
        &numbers(&[0, 1, 1, 1, 1, 1]),
    ]
    .concat();
    loop {
        let mut length = [0; 4];
        socket.read_exact(&mut length)?;
        let mut request = vec![0; u32::from_be_bytes(length) as usize];
        socket.read_exact(&mut request)?;
        let body = if request[1] == API_VERSIONS { &versions } else { &metadata };
        socket.write_all(&[&numbers(&[4 + body.len() as i32]), &request[4..8], body].concat())?;
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn forced_promotion_aborts_an_open_transaction_and_compare_finds_it() {
    let (a, b) = Site::pair();
    a.run("topic create table --partitions 1 --config cleanup.policy=compact");
    let runtime = Runtime::new().expect("a runtime");
    let client = runtime.block_on(a.connect());
    let mut producer = runtime
        .block_on(async { client.producer().transactional("p").timeout(TRANSACTION_TIMEOUT).start().await })
        .expect("it starts");
    let send = async |transaction: &quire_client::Transaction<'_>, value: &'static str| {
        for topic in ["t", "table"] {
            transaction.send(topic, Record::new("k", value)).await.expect("it is sent");
        }
    };
    let open = runtime.block_on(async {
        let transaction = producer.transaction().await.expect("it begins");
        send(&transaction, "dropped").await;
        transaction.abort().await.expect("it aborts");
        let transaction = producer.transaction().await.expect("it begins");
        send(&transaction, "kept").await;
        transaction.commit().await.expect("it commits");
        let transaction = producer.transaction().await.expect("it begins");
        send(&transaction, "torn").await;
        transaction
    });
    b.run("mirror start old --prefix t");
    for topic in ["t", "table"] {
        b.await_status(topic, "/0/copied_to", 5);
        b.await_output(&format!("consume {topic}"), "kept");
        let partition = &b.compare(topic, 0)["partitions"][0];
        assert_eq!([&partition["equal_up_to"], &partition["records"]], [4, 1]);
    }
    let promoted = b.json("mirror promote --all --force --yes", 0);
    assert_eq!(promoted[0]["partitions"][0]["aborted_transactions"][0]["first_offset"], 4);
    b.run("produce t new");
    assert_eq!(b.run("consume t"), "kept\nnew\n");
    runtime.block_on(open.commit()).expect("it commits");
    for (topic, message) in
        [("t", "only the source has a record"), ("table", "only the source has this last value of a key")]
    {
        block_until("the marker is written", || a.run(&format!("consume {topic}")) == "kept\ntorn\n");
        assert_eq!(
            b.compare(topic, 1)["partitions"][0]["difference"],
            json!({ "offset": 4, "message": message })
        );
    }
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn changes_during_an_outage_halt_or_extend_the_mirror() {
    let (a, mut b) = Site::pair();
    a.run("topic create replaced --partitions 1");
    a.run("topic create grown --partitions 1");
    b.run("mirror start old --all --no-follow");
    for topic in ["t", "replaced"] {
        a.produce(topic, 0..3);
        b.await_status(topic, "/0/copied_to", 3);
    }
    b.broker = None;
    a.produce("t", 3..7);
    a.produce("t", 7..10);
    a.run("topic trim t --before 7 --yes");
    a.run("topic delete replaced");
    a.run("topic create replaced --partitions 1");
    a.produce("replaced", 10..20);
    a.run("topic alter grown --partitions 2");
    a.run("produce grown x --partition 1");
    b.resume();

    b.await_status("t", "/0/halt/kind", "trimmed");
    assert_eq!(b.compare("t", 1)["verdict"], "incomplete");
    assert_contains(&b.output("mirror promote t", 1).1, &["halt"]);
    b.run("mirror start old t --accept-gap");
    b.await_status("t", "/0/copied_to", 10);
    b.await_status("t", "/0/gaps", json!([{ "from": 3, "to": 7 }]));
    assert_contains(
        &b.run("mirror compare t -c quire.toml"),
        &[
            "equal up to offset 10 (3 records)",
            "offsets 3 to 6 had lost records at the source before the copy",
        ],
    );
    b.await_status("replaced", "/0/halt/kind", "topic_replaced");
    b.output("mirror start old replaced --accept-gap", 1);
    assert_eq!(b.run("consume replaced"), numbered(0..3));
    assert_eq!(
        b.compare("replaced", 1)["differences"],
        json!(["the source's topic was deleted and created again"])
    );
    b.await_status("grown", "/1/copied_to", 1);
    a.run("acl remove anonymous describe --all-groups --yes");
    let report = b.compare("grown", 0);
    assert_eq!(report["partitions"][1]["records"], 1);
    assert_eq!(report["notes"], json!(["groups that the source's user may not describe were not compared"]));
}

#[test]
fn check_names_what_is_missing_and_acls_are_copied_once() {
    let a = Site::start(None);
    let b = Site::start(Some(&a));
    a.run("topic create t --partitions 2 --config compression.type=zstd");
    assert_contains(
        &b.check("old t", 1),
        &["problem: the user lacks the permission Describe on these topics [t]"],
    );
    a.run("acl add anonymous describe --topic t");
    let missing = [
        "Read on these topics [t]",
        "DescribeConfigs on these topics [t]",
        "cover every topic",
        "cover every group",
    ];
    assert_contains(&b.check("old", 1), &missing);
    a.run("acl add anonymous administer");
    a.run("acl add billing read --prefix t --host 10.1.0.0/16");
    a.run("acl add billing read --topic taxes --deny");
    a.run("quota set --user billing --produce 1MiB");
    let found = b.check("old", 0);
    assert_contains(
        &found,
        &["start of 2 partitions", "compression.type=zstd", "user create [billing]", "[user=billing"],
    );
    assert!(!found.contains("cover every") && !found.contains("the default of"), "{found}");
    b.run("cluster defaults --set retention.ms=1h");
    assert_contains(&b.check("old", 0), &["warning: the default of retention.ms is", "and 3600000 here"]);
    a.run("cluster defaults --set retention.ms=2h");
    assert_contains(&b.check("old", 0), &["retention.ms is 7200000 at the source"]);

    for (flags, status) in [("", "new"), (" --execute --yes", "added"), (" --execute --yes", "present")] {
        for line in b.json(&format!("mirror acls old -c quire.toml{flags}"), 0) {
            assert_eq!(
                line["status"],
                if line["source_principal"] == "User:billing" { status } else { "left-out" }
            );
        }
    }
    assert_eq!(b.run("acl list"), a.run("acl list --principal billing"));
    b.run("topic create t --partitions 1");
    assert_contains(&b.check("old", 1), &["problem: other topics of this cluster have these names [t]"]);
    b.output("mirror start old t", 1);
    assert_contains(
        &b.run("mirror acls old -c quire.toml"),
        &["covers this cluster's own topics, such as \"t\""],
    );
    assert_contains(
        &b.output("mirror check odl -c quire.toml", 2).1,
        &["no source \"odl\"", "its sources are: old"],
    );
}

/// A relay stands for the broker's own address, which is not known before it starts.
#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn cluster_does_not_mirror_itself() {
    let relay = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut site = Site { broker: None, home: Home::new(), kafka: String::new() };
    site.configure(Some(&relay.local_addr().expect("it is bound").to_string()));
    site.resume();
    let (runtime, target) = (Runtime::new().expect("a runtime"), site.kafka.clone());
    runtime.spawn(async move {
        relay.set_nonblocking(true).expect("it is open");
        let relay = tokio::net::TcpListener::from_std(relay).expect("a runtime");
        while let Ok((mut client, _)) = relay.accept().await {
            let mut broker = tokio::net::TcpStream::connect(&target).await.expect("it listens");
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut broker).await });
        }
    });
    assert_contains(&site.check("old", 1), &["problem: the source is this cluster itself"]);
    assert_contains(&site.output("mirror start old --all", 1).1, &["this cluster"]);
}
