//! The resources that Kafka clients use in a broker, and the commands that deal with them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use quire_test_support::{HANG_TIMEOUT, block_until, http_get, wait_until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::support::{ChildProcess, Dev, Home, numbered, path, words};

const METADATA_KEY: u8 = 3;
const API_VERSIONS_KEY: u8 = 18;

fn connect(dev: &Dev) -> TcpStream {
    let stream = TcpStream::connect(dev.ready["kafka"].as_str().expect("it says where")).expect("it listens");
    stream.set_read_timeout(Some(HANG_TIMEOUT)).expect("it is not zero");
    stream
}

/// Sends a request of version 0.
fn send(mut stream: &TcpStream, key: u8, fields: &[&[u8]]) {
    let request =
        [&[0, key, 0, 0, 0, 0, 0, 1][..], &encode_string("consumer-billing"), &fields.concat()].concat();
    stream.write_all(&encode_bytes(&request)).expect("it reads");
}

/// Reads the body of the next response.
fn read_response(mut stream: &TcpStream) -> Vec<u8> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("it answers");
    let mut answer = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut answer).expect("it answers");
    answer.split_off(4)
}

fn round_trip(stream: &TcpStream, key: u8, fields: &[&[u8]]) -> Vec<u8> {
    send(stream, key, fields);
    read_response(stream)
}

fn encode_string(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}

fn encode_bytes(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}

/// Returns the broker's anonymous memory (KiB) and CPU time (hundredths of a second).
fn memory_and_cpu(dev: &Dev) -> (u64, u64) {
    let read = |file| std::fs::read_to_string(format!("/proc/{}/{file}", dev.broker.id())).expect("it runs");
    let number = |word: &str| word.parse::<u64>().expect("a number");
    let memory = read("status").split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).map(number);
    (
        memory.expect("the kernel counts it"),
        read("stat").split_whitespace().skip(13).take(2).map(number).sum(),
    )
}

/// Returns the CPU time of the quieter of two seconds, because metrics are aggregated periodically.
fn cpu_ms_per_second(dev: &Dev) -> u64 {
    let one_second = || {
        let before = memory_and_cpu(dev).1;
        std::thread::sleep(Duration::from_secs(1));
        10 * (memory_and_cpu(dev).1 - before)
    };
    one_second().min(one_second())
}

#[test]
#[ignore = "slow; reads /proc"]
fn five_thousand_idle_connections_cost_little_memory_and_no_time() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("it may be raised");
    let dev = Dev::start();
    let (alone_ms, before) = (cpu_ms_per_second(&dev), memory_and_cpu(&dev).0);
    let (mut idle, mut waits) = (Vec::new(), Vec::new());
    for count in 0..5000 {
        let (began, stream) = (Instant::now(), connect(&dev));
        if count % 50 == 0 {
            round_trip(&stream, API_VERSIONS_KEY, &[]);
            waits.push(began.elapsed());
        }
        send(&stream, API_VERSIONS_KEY, &[]);
        idle.push(stream);
    }
    idle.iter().for_each(|stream| drop(read_response(stream)));
    let each = memory_and_cpu(&dev).0.saturating_sub(before) * 1024 / 5000;
    let (busy_ms, fastest) = (cpu_ms_per_second(&dev), waits[1..].iter().min());
    println!("{each} bytes a connection; {busy_ms} ms a second, {alone_ms} without; answered in {fastest:?}");
    assert!(each < 32 * 1024 && busy_ms <= alone_ms + 30);
    // Uses the fastest response, to tolerate a busy machine.
    assert!(fastest < Some(&Duration::from_millis(10)));
}

#[test]
fn idle_connections_leave_descriptors_for_the_logs() {
    let (home, free) = (Home::new(), "127.0.0.1:0");
    let args =
        ["dev", "--json", "--ephemeral", "--listen", free, "--admin", free, "--kafka", free, "--no-console"];
    let mut broker = home.spawn_with_fd_limit(&args, 256);
    let ready = serde_json::from_str(&broker.line()).expect("it is ready");
    let dev = Dev { home, broker, ready };
    let admin = dev.ready["admin"].as_str().expect("it says where").trim_start_matches("http://");
    let scraper = || TcpStream::connect(admin).expect("it listens");
    let _idle: Vec<_> = (0..260).map(|_| (connect(&dev), scraper())).collect();
    dev.create_topic("flights", "8");
    dev.home.run_with_stdin(&["produce", "flights"], "a\nb\n");
    assert_eq!(dev.home.consume_by_partition("flights", 8).lines().count(), 2);
}

#[test]
fn group_commands_work_on_classic_groups() {
    let dev = Dev::with_topic("flights");
    let (stream, one) = (connect(&dev), &1_u32.to_be_bytes()[..]);
    let subscription = [&[0, 0], one, &encode_string("flights")].concat();
    let assignment = [&subscription, one, &[0; 4]].concat();
    // Joins and assigns itself the partition. Returns the length-prefixed member id.
    let enter = |group: &str, kind: &str| {
        let group = encode_string(group);
        let (session, protocol) =
            (600_000_u32.to_be_bytes(), [encode_string("range"), encode_bytes(&subscription)].concat());
        let mut tries = (0..3000).map(|_| {
            round_trip(&stream, 10, &[&group]);
            std::thread::sleep(Duration::from_millis(20));
            round_trip(
                &stream,
                11,
                &[&group, &session, &encode_string(""), &encode_string(kind), one, &protocol],
            )
        });
        let joined = tries.find(|answer| answer[..2] == [0, 0]).expect("the coordinator starts");
        let (generation, member) = (&joined[2..6], &joined[13..15 + usize::from(joined[14])]);
        assert_eq!(
            round_trip(&stream, 14, &[&group, generation, member, one, member, &encode_bytes(&assignment)])
                [..2],
            [0, 0]
        );
        member.to_vec()
    };
    let member = enter("billing", "consumer");
    enter("workers", "connect");
    dev.home.wait_for_coordinators("group");
    let listed = dev.home.stdout(&["group", "list"]);
    assert!(
        listed.contains("billing") && listed.contains("workers") && listed.contains("flights"),
        "{listed}"
    );
    let described = dev.home.stdout(&["group", "describe", "billing"]);
    let drawn = String::from_utf8_lossy(&member["..consumer-billing-".len()..][..8]);
    assert!(described.contains("protocol classic") && described.contains(&*drawn), "{described}");
    let explained = dev.home.stdout_unchecked(&["group", "explain", "workers"]);
    assert!(
        explained.contains("its members are not consumers") && !explained.contains("no member has"),
        "{explained}"
    );
    let reset = ["group", "reset", "billing", "--topic", "flights", "--to", "beginning"];
    dev.home.expect_failure(&reset, 1);
    round_trip(&stream, 13, &[&encode_string("billing"), &member]);
    dev.home.stdout(&reset);
}

#[test]
fn new_topics_get_the_clusters_defaults() {
    let dev = Dev::start();
    let shown = dev
        .home
        .json(&["cluster", "defaults", "--set", "partitions=3", "--set", "retention.ms=1h", "--json"])
        .remove(0);
    assert_eq!(shown["overrides"], serde_json::json!({"partitions": "3", "retention.ms": "3600000"}));
    assert_eq!(shown["values"]["replicas"], "1");
    let created =
        dev.home.json(&["topic", "create", "flights", "--config", "flush.ms=5", "--json"]).remove(0);
    assert_eq!(created["partitions"].as_array().map(Vec::len), Some(3));
    assert_eq!(created["config"]["retention.ms"], "3600000");
    assert_eq!(created["overrides"], serde_json::json!({"flush.ms": "5"}), "the retention is inherited");
    let settings = dev.home.stdout(&["topic", "describe", "flights", "--settings"]);
    assert!(settings.contains("has no effect") && settings.matches("inherited").count() == 1, "{settings}");
    let table = dev.home.stdout(&["cluster", "defaults", "--unset", "partitions"]);
    assert_eq!(table.matches("set for this cluster").count(), 1, "{table}");
    let refused = dev.home.quire(&["cluster", "defaults", "--set", "retention.mss=1"]).assert().failure();
    assert!(crate::support::text(&refused.get_output().stderr).contains("did you mean \"retention.ms\""));
}

/// Starts a broker with these `[kafka]` settings and writes its profile. Also returns the Kafka address.
fn start_broker(lines: &str) -> (Home, ChildProcess, String) {
    let home = Home::new();
    let (config, data) = (home.file("quire.toml", format!("[kafka]\n{lines}")), home.path().join("broker"));
    let free = "127.0.0.1:0";
    let args = ["broker", "-v", "-c", path(&config), "--data", path(&data), "--no-admin"];
    let mut broker = home.spawn(&[&args[..], &["--listen", free, "--kafka", free]].concat());
    let address = kafka_address(&mut broker);
    home.stdout(&["cluster", "profile", "--data", path(&data)]);
    (home, broker, address)
}

/// Reads the broker's log up to the address of its listener.
fn kafka_address(broker: &mut ChildProcess) -> String {
    let address = (0..1000).find_map(|_| {
        Some(broker.error_line().split_once("clients are served on ")?.1.split(';').next()?.to_owned())
    });
    address.expect("it says where")
}

#[test]
fn check_and_client_config_cover_tls_and_sasl() {
    let (home, mut broker, at) = start_broker("listen = ['127.0.0.1:0']\nsecurity = ['sasl_tls']");
    let (right, wrong) = (home.file("right", "pencil"), home.file("wrong", "pen"));
    home.stdout(&["user", "create", "billing", "--password-file", path(&right)]);
    let checked = home.stdout(&["kafka", "check", &at, "--user", "billing", "--password-file", path(&right)]);
    assert_eq!(checked, format!("broker 1 at {at}: answers\n"));
    for (flags, expected, logged) in [
        (&[][..], "may need TLS", "this listener needs TLS"),
        (
            &["--security", "tls"],
            "needs a user and a password",
            "sent Metadata, but this listener needs a login",
        ),
        (
            &["--user", "billing", "--password-file", path(&wrong)],
            "the password is wrong",
            "the login of billing failed",
        ),
    ] {
        let refused = home.expect_failure(&[&["kafka", "check", &at], flags].concat(), 1);
        assert!(refused.contains(expected), "{refused}");
        let line = (0..1000)
            .map(|_| broker.error_line())
            .find(|line| line.contains("Kafka listener kafka:"))
            .expect("it is logged");
        assert!(line.contains(logged) && line.contains("127.0.0.1"), "{line}");
    }
    for library in ["java", "librdkafka", "kafkajs", "franz-go", "python"] {
        let settings = home.stdout(&["kafka", "client-config", &at, "--for", library, "--user", "billing"]);
        assert!(
            [&at, "billing", "BEGIN CERTIFICATE"].iter().all(|part| settings.contains(part))
                && !settings.contains("PRIVATE KEY")
        );
    }
    let config = ["kafka", "client-config", &at, "--for", "java", "--user", "billing"];
    for (flags, is_asked) in [(&[][..], false), (&["--password-file", path(&right)], true)] {
        let (out, err) = home.output(&[&config, flags].concat(), 0);
        assert_eq!(err.contains("only bootstrap server"), !is_asked);
        assert!(!out.contains("pencil"));
        assert!(!err.contains("neither TLS nor logins"), "{err}");
    }
    home.expect_failure(&["kafka", "client-config", "--for", "java", "--security", "mtls"], 2);
}

#[test]
fn client_config_warns_of_a_user_for_a_plaintext_listener() {
    let dev = Dev::start();
    let at = dev.ready["kafka"].as_str().expect("an address");
    let (_, notes) = dev.home.output(&["kafka", "client-config", at, "--for", "java", "--user", "ann"], 0);
    assert!(notes.contains("neither TLS nor logins") && notes.contains("leave out --user"), "{notes}");
}

#[test]
fn check_finds_a_wrong_advertised_address() {
    let (_other_home, _other, elsewhere) = start_broker("");
    let (home, _broker, at) = start_broker(&format!("listen = ['127.0.0.1:0']\nadvertise = ['{elsewhere}']"));
    let expected = format!("broker 1 at {elsewhere}: a broker of another cluster answers there\n");
    home.quire(&["kafka", "check", &at]).assert().code(1).stdout(expected);
}

#[test]
fn the_status_notes_a_wrong_advertised_address_of_the_only_broker() {
    let (other_home, _other, elsewhere) = start_broker("listen = ['127.0.0.1:0']");
    let (home, _broker, _) = start_broker(&format!("listen = ['127.0.0.1:0']\nadvertise = ['{elsewhere}']"));
    let status = |home: &Home| home.stdout(&["cluster", "status"]);
    let noted = status(&home);
    assert!(noted.contains("this machine reaches no broker through the Kafka listener"), "{noted}");
    assert!(noted.contains(&format!("broker 1 advertises {elsewhere} (")), "{noted}");
    assert!(!status(&other_home).contains("Kafka listener"));
    assert_eq!(home.stdout(&["cluster", "ready"]), "the next broker may stop\n");
}

#[test]
fn client_config_names_every_broker() {
    let (home, _first, at) = start_broker("");
    let (data, free) = (home.path().join("second"), "127.0.0.1:0");
    let native = home.json(&["profile", "show", "--json"])[0]["address"]
        .as_str()
        .expect("text")
        .replace("quire://", "");
    let token = home.file("token", home.stdout(&["cluster", "token"]));
    let join = ["broker", "-v", "--join", &native, "--token-file", path(&token), "--data", path(&data)];
    let ports = ["--no-admin", "--listen", free, "--peer-listen", free, "--kafka", free];
    let mut second = home.spawn(&[&join[..], &ports].concat());
    let other = kafka_address(&mut second);
    let settings = |library| home.stdout(&["kafka", "client-config", &at, "--for", library]);
    block_until("both brokers are listed", || {
        settings("java").contains(&format!("bootstrap.servers={at},{other}\n"))
    });
    assert!(settings("franz-go").contains(&format!("SeedBrokers(\"{at}\", \"{other}\")")));
    let kafkajs: serde_json::Value = serde_json::from_str(&settings("kafkajs")).expect("JSON");
    assert_eq!(kafkajs["brokers"], serde_json::json!([at, other]));

    drop(second);
    let offline = home.stdout(&["kafka", "client-config", &other, "--for", "java"]);
    assert!(offline.contains(&format!("bootstrap.servers={other}\n")), "{offline}");
}

#[test]
fn environment_controls_dev_topic_auto_creation() {
    for (creates, topics) in [("true", 1), ("false", 0)] {
        let (home, free) = (Home::new(), "127.0.0.1:0");
        let args = [
            "dev",
            "--json",
            "--ephemeral",
            "--listen",
            free,
            "--admin",
            free,
            "--kafka",
            free,
            "--no-console",
        ];
        let mut broker = home.spawn_with(&args, &[("QUIRE_KAFKA_AUTO_CREATE_TOPICS", creates.as_ref())]);
        let ready = serde_json::from_str(&broker.line()).expect("it is ready");
        let dev = Dev { home, broker, ready };
        round_trip(&connect(&dev), METADATA_KEY, &[&1_u32.to_be_bytes(), &encode_string("flights")]);
        assert_eq!(dev.home.json(&["topic", "list", "--json"]).len(), topics);
    }
}

/// Adds a member that subscribes to `t` to the group `g`, whose coordinator must be ready.
fn join_group(dev: &Dev) {
    send_join(&connect(dev), "");
}

/// Returns the response to a JoinGroup request for group `g` and topic `t`.
fn send_join(stream: &TcpStream, member: &str) -> Vec<u8> {
    let one = &1_u32.to_be_bytes()[..];
    let subscription = [&[0, 0], one, &encode_string("t")].concat();
    let [group, member, kind, assignor] = ["g", member, "consumer", "range"].map(encode_string);
    let session = 600_000_u32.to_be_bytes();
    round_trip(stream, 11, &[&group, &session, &member, &kind, one, &assignor, &encode_bytes(&subscription)])
}

/// Joins as the only member, and assigns it partition 0. Returns the member's id, and the fields of its heartbeats.
fn join_and_sync(stream: &TcpStream, member: &str) -> (String, Vec<u8>) {
    // The response has the error code, the generation, the assignor and the leader's id.
    let joined = send_join(stream, member);
    assert_eq!(joined[..2], [0, 0]);
    let (length, rest) = joined[6 + encode_string("range").len()..].split_at(2);
    let member = String::from_utf8_lossy(&rest[..usize::from(length[1])]).into_owned();

    let one = &1_u32.to_be_bytes()[..];
    let heartbeat = [&encode_string("g"), &joined[2..6], &encode_string(&member)].concat();
    let assignment = [&[0, 0], one, &encode_string("t"), one, &[0; 4], &[0; 4]].concat();
    round_trip(stream, 14, &[&heartbeat, one, &encode_string(&member), &encode_bytes(&assignment)]);
    (member, heartbeat)
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn a_live_reset_fails_if_no_member_fetches_the_new_offsets() {
    let dev = Dev::with_partitions("t", "1");
    dev.home.run_with_stdin(&words("produce t"), numbered(0..10));
    dev.home.stdout(&words("group reset g --topic t --to 10 --yes"));
    let stream = connect(&dev);
    let (member, mut heartbeat) = join_and_sync(&stream, "");

    let home = &dev.home;
    let notes = std::thread::scope(|scope| {
        let reset = scope.spawn(|| home.output(&words("group reset g --to 4 --live --yes"), 1).1);
        block_until("the reset ends", || {
            if round_trip(&stream, 12, &[&heartbeat]) != [0, 0] {
                heartbeat = join_and_sync(&stream, &member).1;
            }
            reset.is_finished()
        });
        reset.join().expect("the command fails")
    });
    assert!(notes.contains("the offsets are written, but no member has fetched"), "{notes}");
    assert!(!notes.contains("continues from the new offsets"), "{notes}");
}

#[test]
fn an_undeletion_names_a_running_group_whose_offset_is_before_the_log_start() {
    let dev = Dev::with_partitions("t", "1");
    dev.home.run_with_stdin(&words("produce t"), numbered(0..10));
    dev.home.stdout(&words("group reset g --topic t --to 0 --yes"));
    dev.home.stdout(&words("topic trim t --before end --yes"));

    // The member never rejoins, so the command waits for it in vain.
    join_group(&dev);

    dev.home.stdout(&words("topic delete t"));
    let report = dev.home.output(&words("topic undelete t"), 1).1;
    assert!(report.contains("group g may have no usable offset in 1 partition"), "{report}");
}

#[tokio::test]
async fn the_metrics_count_a_partition_that_has_records_and_no_offset() {
    let dev = Dev::with_partitions("t", "3");
    dev.home.stdout(&words("group reset g --topic t --partition 0 --to 0 --yes"));
    dev.home.stdout(&words("produce t --partition 1 record"));
    join_group(&dev);

    let url = dev.ready["admin"].as_str().expect("it has an admin server");
    let address = url.trim_start_matches("http://").parse().expect("an address");
    wait_until("the partition is counted", async || {
        let page = http_get(address, "/metrics", 200).await.expect("it responds");
        page.contains("quire_group_unmeasured_partitions{group=\"g\",topic=\"t\"} 1\n")
    })
    .await;
}
