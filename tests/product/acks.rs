//! Checks with strace that a real broker syncs a record before it acknowledges it.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use quire_client::{NewTopic, PartitionIndex, Record};
use quire_test_support::wait_until;
use quire_tests::process::{require_strace, start_standalone};

const RECORDS: usize = 40;

/// One finished system call on a segment or on the journal.
#[derive(Debug)]
struct Syscall {
    is_on_journal: bool,
    is_sync: bool,
    begin: Duration,
    end: Duration,
}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970")
}

/// Parses lines such as `1234 1700000000.123456 fdatasync(7</data/0-0.log>) = 0 <0.000123>`. Joins
/// "unfinished" and "resumed" calls by thread.
fn parse_strace(trace: &str, data: &Path) -> Vec<Syscall> {
    let mut calls = Vec::new();
    let mut unfinished = std::collections::HashMap::new();
    for line in trace.lines() {
        let mut words = line.split_whitespace();
        let (Some(thread), Some(begin)) =
            (words.next(), words.next().and_then(|word| word.parse::<f64>().ok()))
        else {
            continue;
        };
        let on_journal = line.contains(&*data.join("journal-").to_string_lossy());
        let on_segment = line.contains(&*data.join("topics").to_string_lossy()) && line.contains(".log>");
        let is_sync = line.contains("fdatasync(") || line.contains("fdatasync resumed");
        if line.contains("<unfinished ...>") {
            if on_segment || on_journal {
                unfinished.insert(thread.to_owned(), (begin, on_journal));
            }
            continue;
        }
        let (begin, is_on_journal) = match line.contains(" resumed>") {
            true => match unfinished.remove(thread) {
                Some(call) => call,
                None => continue,
            },
            false if on_segment || on_journal => (begin, on_journal),
            false => continue,
        };
        let took = line.rsplit_once('<').and_then(|(_, took)| took.trim_end_matches('>').parse::<f64>().ok());
        let succeeded = line.split(" = ").nth(1).is_some_and(|result| !result.starts_with('-'));
        if let Some(took) = took.filter(|_| succeeded) {
            let (begin, end) = (Duration::from_secs_f64(begin), Duration::from_secs_f64(begin + took));
            calls.push(Syscall { is_on_journal, is_sync, begin, end });
        }
    }
    calls
}

/// Reads the trace once it is complete: strace exits shortly after the traced process.
async fn read_finished_strace(path: &Path) -> Result<String> {
    wait_until("strace finishes its trace", async || {
        Ok(Some(std::fs::read_to_string(path)?).filter(|trace| trace.trim_end().ends_with("+++")))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs strace"]
async fn ack_follows_fdatasync() -> Result<()> {
    check_acks_follow_syncs(true).await?;
    check_acks_follow_syncs(false).await
}

async fn check_acks_follow_syncs(has_journal: bool) -> Result<()> {
    require_strace()?;
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let trace = folder.path().join("trace");
    let trace_path = trace.to_str().context("a plain path")?;
    // With -D the broker, not strace, is our direct child, so it receives our signals.
    let strace = "strace -D -f -ttt -T -y -e trace=pwritev,pwrite64,fdatasync -o".split(' ');
    let setting =
        if has_journal { "QUIRE_BROKER_JOURNAL_BYTES=1048576" } else { "QUIRE_BROKER_JOURNAL_BYTES=0" };
    let wrapper = ["env", setting].into_iter().chain(strace).chain([trace_path]);
    let mut broker = start_standalone(&data, wrapper.map(String::from).collect()).await?;
    let client = broker.client().await?;
    client.admin().create_topic(NewTopic::new("watched").partitions(1)).await?;

    let producer = client.producer().build();
    let mut sends = Vec::new();
    for counter in 0..RECORDS {
        let record = Record { value: Some(format!("{counter}").into()), ..Record::default() };
        let begin = now();
        producer.send_to("watched", PartitionIndex(0), record).await?;
        sends.push((begin, now()));
    }
    broker.terminate().await?;

    let calls = parse_strace(&read_finished_strace(&trace).await?, &data);
    ensure!(
        calls.iter().any(|call| call.is_on_journal) == has_journal,
        "the setting decides which file is synced"
    );
    for (number, (sent, acknowledged)) in sends.iter().enumerate() {
        let covered = calls.iter().filter(|call| !call.is_sync && call.begin >= *sent).any(|write| {
            let mut syncs =
                calls.iter().filter(|call| call.is_sync && call.is_on_journal == write.is_on_journal);
            syncs.any(|sync| sync.begin >= write.end && sync.end <= *acknowledged)
        });
        ensure!(
            covered,
            "record {number}, sent {sent:?}, was acknowledged {acknowledged:?} with no sync between"
        );
    }
    Ok(())
}
