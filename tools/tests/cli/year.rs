//! Real departures: the sample, and the whole year from the folder that `QUIRE_TEST_DATA` names.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flate2::read::GzDecoder;
use serde::Deserialize;

use crate::support::{Dev, path, sample_file, text};

#[derive(Deserialize)]
struct Produced {
    key: String,
    timestamp: i64,
    value: serde_json::Value,
}

#[derive(Deserialize)]
struct Consumed {
    key: String,
    timestamp: i64,
    value: String,
}

/// The timestamps and flight numbers of one key.
pub type Events = Vec<(i64, u64)>;

pub struct Tally {
    pub events: u64,
    pub delay_min: i64,
    pub keys: HashMap<String, Events>,
}

/// Sums up the output of `quire consume --json`.
pub fn tally<'a>(lines: impl Iterator<Item = &'a str>) -> Tally {
    let mut tally = Tally { events: 0, delay_min: 0, keys: HashMap::new() };
    for line in lines {
        let record: Consumed = serde_json::from_str(line).expect(line);
        let value: serde_json::Value = serde_json::from_str(&record.value).expect(line);
        tally.events += 1;
        tally.delay_min += value["delay_min"].as_i64().expect(line);
        tally.keys.entry(record.key).or_default().push((record.timestamp, flight_number(&value)));
    }
    tally
}

/// Returns every key's events in file order.
pub fn events_by_key(file: &Path) -> HashMap<String, Events> {
    let file = std::fs::File::open(file).expect("the file is there");
    let mut keys: HashMap<String, Events> = HashMap::new();
    for line in BufReader::new(GzDecoder::new(file)).lines() {
        let line = line.expect("the file is whole");
        let record: Produced = serde_json::from_str(&line).expect("a line is a record");
        keys.entry(record.key).or_default().push((record.timestamp, flight_number(&record.value)));
    }
    keys
}

fn flight_number(value: &serde_json::Value) -> u64 {
    value["flight"].as_u64().expect("a flight has a number")
}

const YEAR_RECORDS: u64 = 328_521;

fn year_file() -> PathBuf {
    let folder = std::env::var_os("QUIRE_TEST_DATA");
    let folder = folder.expect("set QUIRE_TEST_DATA to the folder with the year's flights.ndjson.gz");
    PathBuf::from(folder).join("flights.ndjson.gz")
}

/// Starts a broker with the `records` of a file in the topic `flights`.
fn dev_with_departures(file: &Path, records: u64) -> Dev {
    let dev = Dev::with_partitions("flights", "8");
    let acknowledged =
        dev.home.json(&["produce", "flights", "--file", path(file), "--input", "ndjson", "--json"]);
    let produced: u64 = acknowledged.iter().filter_map(|partition| partition["records"].as_u64()).sum();
    assert_eq!(produced, records);
    dev
}

#[test]
#[ignore = "slow; needs QUIRE_TEST_DATA"]
fn year_round_trips_in_order() {
    let file = year_file();
    let dev = dev_with_departures(&file, YEAR_RECORDS);
    let consumed =
        dev.home.stdout(&["consume", "flights", "--from", "beginning", "--until", "end", "--json"]);
    let tally = tally(consumed.lines());
    assert_eq!((tally.events, tally.delay_min), (YEAR_RECORDS, 4_152_200));
    let expected = events_by_key(&file);
    assert!(tally.keys == expected, "every aircraft's departures, in the order they were produced");
}

/// A day with departures at 00:00 and at 23:59.
struct Day {
    date: &'static str,
    next_date: &'static str,
    /// The day's start (ms since 1970).
    midnight: i64,
    departures: usize,
}

/// Returns the day's events, sorted by time and flight.
fn departures_of(day: &Day, file: &Path) -> Events {
    let day = day.midnight..day.midnight + 86_400_000;
    let mut departures: Events = events_by_key(file).into_values().flatten().collect();
    departures.retain(|(at, _)| day.contains(at));
    departures.sort_unstable();
    departures
}

#[test]
#[ignore = "slow"]
fn a_day_of_the_sample_replays_in_order_and_no_departure_comes_early() {
    let day =
        Day { date: "2013-01-09", next_date: "2013-01-10", midnight: 1_357_689_600_000, departures: 901 };
    check_replay(&sample_file(), 11_045, &day);
}

#[test]
#[ignore = "slow; needs QUIRE_TEST_DATA"]
fn a_day_of_the_year_replays_in_order_and_no_departure_comes_early() {
    let day =
        Day { date: "2013-06-13", next_date: "2013-06-14", midnight: 1_371_081_600_000, departures: 851 };
    check_replay(&year_file(), YEAR_RECORDS, &day);
}

fn check_replay(file: &Path, records: u64, day: &Day) {
    let dev = dev_with_departures(file, records);
    let args = ["replay", "flights", "--from", day.date, "--until", day.next_date, "--speed", "3600"];
    let rehearsed = dev.home.stdout(&[&args[..], &["--dry-run"]].concat());
    let at_most = format!("at most {} records", day.departures);
    assert!(rehearsed.contains(&at_most) && rehearsed.contains("about 24.0 s"), "{rehearsed}");

    let spawned = Instant::now();
    let mut replay = dev.home.spawn(&[&args[..], &["--json"]].concat());
    let mut departures = Events::new();
    loop {
        let line = replay.line();
        if line.is_empty() {
            break;
        }
        let record: Consumed = serde_json::from_str(&line).expect(&line);
        let value: serde_json::Value = serde_json::from_str(&record.value).expect(&line);
        departures.push((record.timestamp, flight_number(&value)));

        // A busy machine can only delay a record. The benchmark `replay_pace` measures the delays.
        let due = Duration::from_millis((record.timestamp - day.midnight) as u64) / 3600;
        assert!(spawned.elapsed() >= due, "{line} came before {due:?}");
    }

    let stderr = text(&replay.end().stderr);
    assert!(stderr.contains("stopped by --until; 23 h 59 min in "), "{stderr}");
    assert!(departures.is_sorted_by_key(|(at, _)| *at), "in the order of time, over all partitions");
    departures.sort_unstable();
    assert_eq!(departures.len(), day.departures);
    assert_eq!(departures, departures_of(day, file));
}
