//! `quire demo`: produces, consumes and replays sample data on a temporary broker, and checks the totals.

use std::env;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quire_broker::Broker;
use quire_client::{Client, Position, Record, Timestamp};
use quire_command::CommandFuture;
use quire_command::advice;
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table, thousands, thousands_signed};
use quire_command::progress::{self, Progress};
use quire_command::sample::{self, PARTITIONS, TOPIC};
use quire_command::signals::StopSignals;
use quire_command::time;
use serde::Serialize;

use crate::embedded;
use crate::flights::{self, CarrierTotals, Tally};

const RECORDS_PER_STEP: u64 = 256;

/// Produce, consume and replay 11,045 real departures on a throwaway broker.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// Only load the departures into a new topic "flights" of your profile's cluster
    #[arg(long)]
    load: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// Runs the demo.
///
/// # Errors
/// If a step fails, or the totals do not match the sample.
pub fn run<'a>(choice: &'a ClusterChoice, args: &'a DemoArgs) -> CommandFuture<'a> {
    Box::pin(execute(choice, args))
}

async fn execute(choice: &ClusterChoice, args: &DemoArgs) -> Result<Exit, Failure> {
    if args.load {
        return connect::with_client(choice, async |client| load(client, args).await).await;
    }
    let mut stop = StopSignals::listen_with_hangup()?;
    let folder = embedded::temporary_folder()?;
    let builder = Broker::builder().data_dir(folder.path()).listen(([127, 0, 0, 1], 0).into());
    let broker = embedded::start_temporary(builder).await?;
    let outcome = tokio::select! {
        outcome = run_steps(choice, args, &broker) => outcome,
        () = stop.stop() => Ok(Exit::Interrupted),
    };
    stop.remove_and_exit_on_ctrl_c(Some(folder.path().to_owned()));
    broker.shutdown().await;
    outcome
}

async fn load(client: &Client, args: &DemoArgs) -> Result<Exit, Failure> {
    let departures = sample::load(client).await?;
    if args.output.json {
        output::print_json(&LoadedJson { topic: TOPIC, departures })?;
    } else {
        output::print(&format!("loaded {} departures into {TOPIC}\n", thousands(departures)))?;
    }
    Ok(Exit::Done)
}

async fn run_steps(choice: &ClusterChoice, args: &DemoArgs, broker: &Broker) -> Result<Exit, Failure> {
    let ready = time::format_elapsed(broker.ready_in());
    print_step(
        "broker",
        &format!(
            "ready in {ready}   TLS 1.3 on {}   (data in a temporary folder, removed at the end)",
            broker.address()
        ),
    );
    let client = Client::connect_with(choice.with_transport(embedded::profile(broker))).await?;
    let topic = client.admin().create_topic(sample::new_topic()).await?;
    let sync = topic.config.get("sync").map_or("-", String::as_str);
    print_step("topic", &format!("{TOPIC}, {PARTITIONS} partitions, sync = {sync}"));

    let produced = produce(&client, sample::records()?).await?;
    let all_on_disk = produced.replicas_on_disk_min > 0;
    let durability = if all_on_disk { "all on disk" } else { "NOT all on disk" };
    print_step_done("produce", produced.records, produced.took, durability);
    let consumed = consume(&client).await?;
    let departures = consumed.totals.all().departures;
    print_step_done("consume", departures, consumed.took, "checksums and chain verified");
    let one_day = replay_one_day(&client).await?;
    client.close().await;

    let result = DemoJson::new(&produced, &consumed, &one_day);
    if args.output.json {
        output::print_json(&result)?;
    } else {
        output::print(&format_results(&consumed.totals, &one_day, Palette::stdout()))?;
    }
    if !(result.as_expected && all_on_disk) {
        return Err(Failure::failed(format!(
            "the totals are wrong: expected {} departures, {} minutes and {} departures on {}, all on disk",
            thousands(flights::SAMPLE.departures),
            thousands_signed(flights::SAMPLE.delay_min),
            flights::ONE_DAY_DEPARTURES,
            flights::ONE_DAY
        ))
        .hint("this is a defect in quire; please report it with the lines above"));
    }
    if !args.output.json {
        if let Some(folder) = folder_missing_from_path() {
            output::note("\nThis binary is not on your PATH. To use it, run this once in each terminal:");
            output::note(&format!(
                "       export PATH=\"$PATH\":{}",
                output::shell_quote(&folder.to_string_lossy())
            ));
        }
        output::note("\nNext:  quire dev                                    a broker that stays");
        output::note(&format!(
            "       {}    in a second terminal",
            advice!("topic create flights --partitions 8")
        ));
    }
    Ok(Exit::Done)
}

/// Returns the folder of this binary if the shell finds no `quire`, as after `cargo run`.
fn folder_missing_from_path() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&path).any(|folder| folder.join("quire").is_file()) {
        return None;
    }
    Some(env::current_exe().ok()?.parent()?.to_owned())
}

fn print_step(name: &str, text: &str) {
    output::note(&format!("{}{text}", Palette::stderr().bold(&format!("{name:<9}"))));
}

/// Prints the line that replaces a finished progress bar.
fn print_step_done(name: &str, records: u64, took: Duration, remark: &str) {
    let expected = thousands(flights::SAMPLE.departures);
    let bar = Palette::stderr().good(&progress::full_bar()).into_owned();
    let took = format!("{:.2} s", took.as_secs_f64());
    print_step(name, &format!("{bar} {} / {expected}   {took}   {remark}", thousands(records)));
}

struct ProduceResult {
    records: u64,
    replicas_on_disk_min: u32,
    took: Duration,
}

async fn produce(client: &Client, records: Vec<Record>) -> Result<ProduceResult, Failure> {
    let progress = Progress::with_total("produce", records.len() as u64);
    let started = Instant::now();
    let producer = client.producer().build();
    let mut deliveries = FuturesUnordered::new();
    for record in records {
        deliveries.push(producer.enqueue(TOPIC, record).await?);
    }
    let mut produced = ProduceResult { records: 0, replicas_on_disk_min: u32::MAX, took: Duration::ZERO };
    while let Some(delivered) = deliveries.next().await {
        produced.replicas_on_disk_min = produced.replicas_on_disk_min.min(delivered?.replicas_on_disk);
        produced.records += 1;
        if produced.records.is_multiple_of(RECORDS_PER_STEP) {
            progress.set_position(produced.records);
        }
    }
    produced.took = started.elapsed();
    progress.clear();
    Ok(produced)
}

struct ConsumeResult {
    totals: CarrierTotals,
    took: Duration,
}

async fn consume(client: &Client) -> Result<ConsumeResult, Failure> {
    let progress = Progress::with_total("consume", flights::SAMPLE.departures);
    let started = Instant::now();
    let mut consumer =
        client.consumer().topic(TOPIC).from(Position::Beginning).until(Position::End).build().await?;
    let mut totals = CarrierTotals::default();
    while let Some(record) = consumer.next().await {
        let record = record?;
        totals.add(record.value.as_deref().unwrap_or_default()).map_err(|error| {
            Failure::failed(format!("partition {} offset {}: {error}", record.partition, record.offset))
        })?;
        if totals.all().departures.is_multiple_of(RECORDS_PER_STEP) {
            progress.set_position(totals.all().departures);
        }
    }
    progress.clear();
    Ok(ConsumeResult { totals, took: started.elapsed() })
}

struct DayReplay {
    departures: u64,
    /// Whether all timestamps are within the day and never decrease.
    in_order: bool,
}

impl DayReplay {
    fn is_as_expected(&self) -> bool {
        self.departures == flights::ONE_DAY_DEPARTURES && self.in_order
    }
}

/// Finds a day by timestamp in every partition and reads it merged by time.
async fn replay_one_day(client: &Client) -> Result<DayReplay, Failure> {
    let day = demo_day_range();
    let mut consumer = client
        .consumer()
        .topic(TOPIC)
        .from(Position::Timestamp(day.start))
        .until(Position::Timestamp(day.end))
        .merge_by_time(true)
        .build()
        .await?;
    let mut found = DayReplay { departures: 0, in_order: true };
    let mut latest = day.start;
    while let Some(record) = consumer.next().await {
        let timestamp = record?.timestamp;
        found.in_order &= day.contains(&timestamp) && latest <= timestamp;
        latest = timestamp;
        found.departures += 1;
    }
    Ok(found)
}

fn demo_day_range() -> Range<Timestamp> {
    let start = time::parse(flights::ONE_DAY).expect("the constant is a date");
    start..Timestamp(start.0 + 24 * 60 * 60 * 1000)
}

fn format_results(totals: &CarrierTotals, one_day: &DayReplay, palette: Palette) -> String {
    let mut table = Table::new(&[
        ("carrier", Align::Left),
        ("departures", Align::Right),
        ("mean delay", Align::Right),
        ("", Align::Left),
    ]);
    for (index, (carrier, tally)) in totals.by_departures().into_iter().enumerate() {
        let unit = if index == 0 { "min" } else { "   " };
        let remark =
            flights::outlier_caveat(tally).map(|remark| palette.warning(&format!("← {remark}")).into_owned());
        table.row(vec![
            carrier.to_owned(),
            thousands(tally.departures),
            format!("{:.1} {unit}", tally.mean_delay_min()),
            remark.unwrap_or_default(),
        ]);
    }
    let all = totals.all();
    table.row(vec![
        "all".to_owned(),
        thousands(all.departures),
        format!("{:.1}    ", all.mean_delay_min()),
        format!(
            "{} minutes in total   {}",
            thousands_signed(all.delay_min),
            format_check_mark(matches_sample_totals(all), palette)
        ),
    ]);
    let found = format!(
        "found by timestamp in {PARTITIONS} partitions: {} departures",
        thousands(one_day.departures)
    );
    let mark = if one_day.is_as_expected() { palette.good("✓") } else { palette.bad("✗") };
    let name = palette.bold("replay   ").into_owned();
    format!("\n{}\n{name}{}, {found}   {mark}\n", table.render(palette), flights::ONE_DAY)
}

fn matches_sample_totals(all: Tally) -> bool {
    flights::SAMPLE.is_met_by(all)
}

fn format_check_mark(as_expected: bool, palette: Palette) -> String {
    if as_expected { palette.good("✓ as expected") } else { palette.bad("✗ NOT as expected") }.into_owned()
}

#[derive(Serialize)]
struct LoadedJson {
    topic: &'static str,
    departures: u64,
}

#[derive(Serialize)]
struct DemoJson {
    departures: u64,
    delay_min: i64,
    carriers: Vec<CarrierJson>,
    one_day: OneDayJson,
    produce_seconds: f64,
    consume_seconds: f64,
    replicas_on_disk: u32,
    as_expected: bool,
}

#[derive(Serialize)]
struct CarrierJson {
    carrier: String,
    departures: u64,
    delay_min: i64,
    mean_delay_min: f64,
}

#[derive(Serialize)]
struct OneDayJson {
    day: &'static str,
    departures: u64,
    in_order: bool,
}

impl DemoJson {
    fn new(produced: &ProduceResult, consumed: &ConsumeResult, one_day: &DayReplay) -> DemoJson {
        let all = consumed.totals.all();
        let carriers = consumed.totals.by_departures().into_iter();
        DemoJson {
            departures: all.departures,
            delay_min: all.delay_min,
            carriers: carriers.map(|(carrier, tally)| CarrierJson::new(carrier, tally)).collect(),
            one_day: OneDayJson {
                day: flights::ONE_DAY,
                departures: one_day.departures,
                in_order: one_day.in_order,
            },
            produce_seconds: produced.took.as_secs_f64(),
            consume_seconds: consumed.took.as_secs_f64(),
            replicas_on_disk: produced.replicas_on_disk_min,
            as_expected: matches_sample_totals(all) && one_day.is_as_expected(),
        }
    }
}

impl CarrierJson {
    fn new(carrier: &str, tally: Tally) -> CarrierJson {
        CarrierJson {
            carrier: carrier.to_owned(),
            departures: tally.departures,
            delay_min: tally.delay_min,
            mean_delay_min: (tally.mean_delay_min() * 10.0).round() / 10.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_totals() -> CarrierTotals {
        let mut totals = CarrierTotals::default();
        for record in sample::records().expect("the sample is well-formed") {
            totals.add(record.value.as_deref().expect("a value")).expect("a departure");
        }
        totals
    }

    #[test]
    fn the_page_has_every_carrier_and_the_verdicts() {
        let one_day = DayReplay { departures: 908, in_order: true };
        let page = format_results(&sample_totals(), &one_day, Palette::PLAIN);
        let lines: Vec<&str> = page.lines().collect();
        assert_eq!(lines[1], " carrier  departures  mean delay");
        assert_eq!(lines[2], " UA            1,918     7.3 min");
        assert_eq!(lines[3], " B6            1,912     8.4");
        assert_eq!(lines[16], " HA               13   114.8      ← 13 flights, one of them 21 h 41 min late");
        assert_eq!(lines[17], " all          11,045     6.6      72,532 minutes in total   ✓ as expected");
        assert_eq!(lines[19], "replay   2013-01-08, found by timestamp in 8 partitions: 908 departures   ✓");
    }

    #[test]
    fn wrong_day_or_total_is_detected() {
        assert!(!DayReplay { departures: 907, in_order: true }.is_as_expected());
        assert!(!DayReplay { departures: 908, in_order: false }.is_as_expected());
        let short = CarrierTotals::default();
        let shown = format_results(&short, &DayReplay { departures: 0, in_order: true }, Palette::PLAIN);
        assert!(shown.contains("✗ NOT as expected"), "{shown}");
    }
}
