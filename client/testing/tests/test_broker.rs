//! The test broker, used as a program's tests use it.

use std::net::{TcpListener, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

use quire_client::{NewTopic, Offset, Record};
#[cfg(target_os = "linux")]
use quire_test_support::HANG_TIMEOUT;
use quire_testing::TestBroker;

/// Set in the child process of [`rerun_alone`].
const CHILD_VARIABLE: &str = "TEST_BROKER_CHILD";

async fn send(broker: &TestBroker, record: Record) -> Offset {
    broker.client().producer().build().send("t", record).await.expect("acknowledged").offset
}

/// Returns a command that runs one test of this file in a process of its own; `None` in that process.
fn rerun_alone(test: &str) -> Option<Command> {
    let mut command = Command::new(std::env::current_exe().expect("this test is a program"));
    command.args([test, "--exact", "--nocapture"]).env(CHILD_VARIABLE, "1");
    std::env::var_os(CHILD_VARIABLE).is_none().then_some(command)
}

fn assert_passes(command: &mut Command) {
    let output = command.output().expect("it runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{text}");
    assert!(output.status.success() && text.contains("1 passed"));
}

#[tokio::test]
async fn a_restart_keeps_records_and_clients() {
    let mut broker = TestBroker::with_topic("t", 1).await;
    let mut member = broker.client().consumer().group("g").topics(["t"]).start().await.expect("it joins");
    send(&broker, Record::from_value("before")).await;
    assert_eq!(member.next().await.expect("a record").value_str(), Some("before"));

    broker.restart().await;
    assert_eq!(broker.create_topic(NewTopic::new("u").partitions(3)).await.partitions.len(), 3);
    broker.stop().await;
    assert!(broker.client().admin().list_topics().await.is_err());
    broker.restart().await;
    assert_eq!(send(&broker, Record::from_value("after")).await, Offset(1));
    assert_eq!(member.next().await.expect("a record").value_str(), Some("after"));
}

#[test]
fn a_panic_on_a_current_thread_runtime_cleans_up() {
    // A broker that waits for the blocked client is slow in every run, and a busy machine only in some.
    assert!((0..5).any(|_| time_to_clean_up_after_a_panic() < Duration::from_secs(5)));
}

fn time_to_clean_up_after_a_panic() -> Duration {
    let (report, reported) = std::sync::mpsc::channel();
    let test = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let broker = TestBroker::with_topic("t", 1).await;
            // Its stream is open during the shutdown, and its runtime is blocked.
            let mut consumer =
                broker.client().consumer().topic("t").follow(true).build().await.expect("built");
            send(&broker, Record::from_value("a")).await;
            consumer.next().await;
            let broker = broker;
            report.send((broker.data_dir().to_owned(), Instant::now())).expect("received");
            panic!("on purpose");
        })
    });
    assert!(test.join().is_err());
    let (dir, panicked_at) = reported.recv().expect("the broker started");
    assert!(!dir.exists());
    panicked_at.elapsed()
}

#[test]
fn a_drop_after_the_runtime_has_ended_cleans_up() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let broker = runtime.block_on(TestBroker::start());
    let dir = broker.data_dir().to_owned();
    drop(runtime);
    assert!(dir.exists());
    drop(broker);
    assert!(!dir.exists());
}

#[tokio::test]
#[should_panic(expected = "the test broker did not start")]
async fn a_restart_on_a_taken_port_fails_the_test() {
    let mut broker = TestBroker::start().await;
    broker.stop().await;
    let _taken = UdpSocket::bind(broker.address());
    broker.restart().await;
}

#[tokio::test]
async fn profiles_and_variables_are_ignored() {
    match rerun_alone("profiles_and_variables_are_ignored") {
        Some(child) => assert_ignores_environment(child),
        None => {
            let broker = TestBroker::with_topic("t", 1).await;
            let parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";
            send(&broker, Record::from_value("a").with_header("traceparent", parent)).await;
        }
    }
}

/// Runs the child with an empty home and with variables that a broker would read, and checks that it used none of them.
fn assert_ignores_environment(mut child: Command) {
    let (home, collector) =
        (tempfile::tempdir().expect("a folder"), TcpListener::bind("127.0.0.1:0").expect("a port"));
    child.envs(["HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "TMPDIR"].map(|name| (name, home.path())));
    child.env("QUIRE_PROFILE", "missing").env("QUIRE_BROKER_SHARDS", "invalid");
    child.env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{}", collector.local_addr().expect("bound")));
    assert_passes(&mut child);
    assert_eq!(std::fs::read_dir(home.path()).expect("a folder").count(), 0);
    collector.set_nonblocking(true).expect("a socket");
    assert!(collector.accept().is_err(), "the broker exported a trace");
}

/// Returns a number from `/proc/self/status`.
#[cfg(target_os = "linux")]
fn process_status(name: &str) -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux has it");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    line.split_whitespace().next().and_then(|number| number.parse().ok()).expect(name)
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn fifty_brokers_run_side_by_side() {
    match rerun_alone("fifty_brokers_run_side_by_side") {
        Some(mut child) => assert_passes(&mut child),
        None => assert_fifty_brokers_fit().await,
    }
}

/// Measures the whole process, so no other test may run in it.
#[cfg(target_os = "linux")]
async fn assert_fifty_brokers_fit() {
    const BROKERS: usize = 50;
    let started = Instant::now();
    let start = |_| async {
        let broker = TestBroker::with_topic("t", 1).await;
        assert_eq!(send(&broker, Record::from_value("a")).await, Offset(0), "each has its own log");
        broker
    };
    let brokers = (0..BROKERS).map(start).collect::<tokio::task::JoinSet<_>>().join_all().await;
    let (took, threads, memory_mib) =
        (started.elapsed(), process_status("Threads:"), process_status("VmHWM:") / 1024);
    println!("{BROKERS} brokers: {took:?}, {threads} threads, {memory_mib} MiB");
    assert!(took < HANG_TIMEOUT);
    assert!(threads <= 12 * BROKERS);
    assert!(memory_mib <= 8 * BROKERS);

    let dirs: Vec<_> = brokers.iter().map(|broker| broker.data_dir().to_owned()).collect();
    std::thread::scope(|scope| brokers.into_iter().for_each(|broker| drop(scope.spawn(|| drop(broker)))));
    assert!(dirs.iter().all(|dir| !dir.exists()));
    // A thread is still listed for a moment after it has ended.
    let deadline = Instant::now() + HANG_TIMEOUT;
    while process_status("Threads:") > 5 {
        assert!(Instant::now() < deadline, "{} threads are left", process_status("Threads:"));
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
