//! The client's CPU time per record, against a process that sends the same bytes over bare quinn.
//!
//! Both encrypt the same values and send the same datagrams. The difference is batching, checksums,
//! acknowledgements, and the creation of each record by this benchmark.

use anyhow::Result;
use quire_benches::bare_quic::{BareQuic, Direction, Tuning};
use quire_benches::broker::{BrokerProcess, TOPIC};
use quire_benches::payload::RecordGenerator;
use quire_benches::row::{Goal, ResultRow};
use quire_benches::runner::{Measurement, Settings};
use quire_benches::series::{Pair, Pairs};
use quire_benches::unit::Unit;
use quire_benches::{child, page_cache};
use quire_client::PartitionIndex;

pub fn measurements() -> Vec<Measurement> {
    let of = |name: &'static str, record_bytes: u64, part: u64, above| {
        Measurement::new([name], move |settings| compare_cpu(settings, name, record_bytes, part, above))
    };
    vec![of("client-cpu-1k", 1024, 4, 1e-6), of("client-cpu-100b", 100, 16, 300e-9)]
}

fn compare_cpu(
    settings: &Settings,
    name: &str,
    record_bytes: u64,
    part: u64,
    above: f64,
) -> Result<Vec<ResultRow>> {
    let count = settings.bytes / part / record_bytes;
    let bytes = count * record_bytes;
    let mut pairs = Pairs::default();
    child::runtime(false)?.block_on(async {
        let quic = BareQuic::start(&Tuning::default()).await?;
        for _ in 0..settings.pairs {
            let quire = measure_client_cpu(settings, record_bytes, count).await?;
            let before = cpu_seconds();
            quic.transfer(Direction::Up, bytes, 1).await?;
            let bare = cpu_seconds() - before;
            let a_record = |used: f64| used / count as f64;
            pairs.push(Pair { quire: a_record(quire), bare: Some(a_record(bare)) });
        }
        anyhow::Ok(())
    })?;
    Ok(vec![ResultRow {
        name: name.to_owned(),
        title: format!(
            "processor time of a producing process, records of {record_bytes} B, default batching, sync = always, 1 partition, \
             TLS 1.3 AES-128-GCM, {count} records a run"
        ),
        bare: "a process that sends the same bytes over bare quinn".to_owned(),
        unit: Unit::CpuSecondsPerRecord,
        pairs,
        bar: Goal::AtMostAboveBare(above),
        notes: Vec::new(),
    }])
}

/// Does not use `quire bench`, whose timing of each record would count as client CPU time.
async fn measure_client_cpu(settings: &Settings, record_bytes: u64, count: u64) -> Result<f64> {
    let broker = BrokerProcess::start(settings.dir.path()).await?.over_quic();
    let producer = broker.client_with_topic(1).await?.producer().build();
    let records = RecordGenerator::new(record_bytes as usize);
    producer.send(TOPIC, records.record(0)).await?;
    let _warm = page_cache::prepare_for_run(count * record_bytes).await?;
    let before = cpu_seconds();
    for number in 0..count {
        let _delivery = producer.enqueue_to(TOPIC, PartitionIndex(0), records.record(number)).await?;
    }
    producer.flush().await?;
    Ok(cpu_seconds() - before)
}

/// Returns all threads' CPU time, to the nanosecond. The ticks of `/proc` are too coarse for short runs.
fn cpu_seconds() -> f64 {
    let used = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    used.tv_sec as f64 + used.tv_nsec as f64 / 1e9
}
