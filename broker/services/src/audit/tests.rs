//! The format of records, and the properties of the flood filter and the queue.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use quire_engine::{SplitMix64, Time};
use quire_protocol::{BrokerId, Timestamp};
use serde_json::{Value, json};

use super::event::{LIST_ITEMS_MAX, Occurrences, TEXT_BYTES_MAX};
use super::flood::{FloodFilter, INTERVAL, PASSED_MAX, PRINCIPAL_TALLIES_MAX, TALLIES_MAX};
use super::queue::{CHANGE_BYTES_MAX, OTHER_BYTES_MAX, PRINCIPAL_CHANGE_BYTES_MAX, Queue};
use super::{Event, Kind, Origin, Outcome, Protocol};

fn origin(user: u64, host: u64) -> Origin {
    Origin::unknown(Ipv4Addr::from(host as u32).into(), Protocol::Kafka)
        .with_principal(&format!("user-{user}"))
}

fn refusal(user: u64, topic: &str) -> Event {
    Event::change("topic.read").by(origin(user, 1)).on(topic).with_failure(Outcome::Refused, "NOT_AUTHORIZED")
}

fn parse(json: &[u8]) -> Value {
    serde_json::from_slice(json).expect("a record is JSON")
}

/// Confirms and returns every record.
fn drain(queue: &mut Queue) -> Vec<Value> {
    let mut records = Vec::new();
    while queue.records().len() > 0 {
        let batch = queue.next_batch();
        queue.confirm(Timestamp(0), batch.len());
        records.extend(batch.iter().map(|record| parse(&record.json)));
    }
    records
}

#[test]
fn record_has_the_documented_fields() {
    let event = Event::change("topic.create").by(origin(1, 7)).on("a\"\n").with_detail("partitions", 3);
    let encoded =
        event.with_detail("replicas", None::<u32>).encode(BrokerId(2), Occurrences::once(Timestamp(5)));
    let expected = concat!(
        r#"{"time":5,"broker":2,"principal":"user-1","address":"0.0.0.7","protocol":"kafka","#,
        r#""action":"topic.create","resource":"a\"\n","result":"ok","#,
        r#""error":null,"details":{"partitions":3},"count":1}"#
    );
    assert_eq!(str::from_utf8(&encoded), Ok(expected));
}

#[test]
fn long_texts_and_lists_are_cut() {
    let long = format!("a{}", "é".repeat(1000));
    let cut = &long[..TEXT_BYTES_MAX - 1];
    for (event, path, expected) in [
        (Event::change("a").on(&long), "/resource", json!(cut)),
        (Event::change("a").by(Origin::default().with_principal(&long)), "/principal", json!(cut)),
        (Event::change("a").with_detail("x", json!({"y": [long]})), "/details/x/y/0", json!(cut)),
        (Event::change("a").with_list("x", 0_usize..), "/details/x", (0..LIST_ITEMS_MAX).collect()),
    ] {
        let record = parse(&event.encode(BrokerId(1), Occurrences::once(Timestamp(0))));
        assert_eq!((record.pointer(path), &record["truncated"]), (Some(&expected), &json!(true)), "{path}");
    }
}

#[test]
fn flood_is_one_record_an_interval_until_it_pauses() {
    let mut queue = Queue::new(BrokerId(1));
    let mut interval = |number: u32, events: i64| {
        let start = Time::ZERO + INTERVAL * number;
        (0..events).for_each(|at| queue.record(start, Timestamp(at), refusal(1, "flights")));
        queue.advance(start + INTERVAL);
        let shown = |it: &Value| (it["count"].as_i64(), it["since"].as_i64(), it["time"].as_i64());
        drain(&mut queue).iter().map(shown).collect::<Vec<_>>()
    };
    let mut first: Vec<_> = (0..5).map(|at| (Some(1), None, Some(at))).collect();
    first.push((Some(995), Some(5), Some(999)));
    assert_eq!(interval(0, 1000), first);
    assert_eq!(interval(1, 1000), [(Some(1000), Some(0), Some(999))]);
    assert_eq!(interval(2, 0), []);
    assert_eq!(interval(3, 1000), first);
}

#[test]
fn flood_hides_no_other_principal_and_no_other_kind() {
    let mut filter = FloodFilter::default();
    let mut admit = |event: Event| filter.admit(Time::ZERO, Timestamp(0), &event.summary);
    let passed = (0..2000).filter(|topic| admit(refusal(1, &topic.to_string()))).count();
    assert_eq!(passed, PRINCIPAL_TALLIES_MAX);
    assert!(admit(refusal(2, "flights")));
    let login = |user| Event::new(Kind::Login, "login").by(origin(user, 1));
    let passed = (0..2000).filter(|user| admit(login(*user).with_failure(Outcome::Refused, "wrong"))).count();
    assert_eq!(passed, TALLIES_MAX);
    assert!(admit(login(1)) && admit(refusal(3, "flights")));
}

#[test]
fn counts_are_conserved_and_records_are_bounded() {
    let (mut admitted, mut summaries) = (0, 0);
    for seed in 0..24 {
        let mut random = SplitMix64::new(seed);
        let [users, hosts, topics] = [(); 3].map(|()| [1, 3, 100_000][random.below(3) as usize]);
        let (mut filter, mut now) = (FloodFilter::default(), Time::ZERO);
        let (mut sent, mut reported, mut in_interval) = (BTreeMap::new(), BTreeMap::new(), 0);
        for _ in 0..3000 {
            if random.below(1500) == 0 {
                now = now + Duration::from_secs(random.below(150));
            }
            if filter.deadline().is_some_and(|deadline| deadline <= now) {
                in_interval = 0;
            }
            let counts = filter.advance(now);
            assert!(counts.len() <= 2 * TALLIES_MAX + 2, "seed {seed}");
            summaries += counts.len();
            for (summary, counted) in counts {
                *reported.entry(summary.action).or_insert(0) += counted.count;
            }
            let event = Event::new(Kind::Rejection, ["topic.read", "topic.write"][random.below(2) as usize]);
            let event = event.by(origin(random.below(users), random.below(hosts)));
            let summary = event.on(&random.below(topics).to_string()).summary;
            *sent.entry(summary.action.clone()).or_insert(0) += 1;
            if filter.admit(now, Timestamp(0), &summary) {
                *reported.entry(summary.action).or_insert(0) += 1;
                in_interval += 1;
                admitted += 1;
                assert!(in_interval <= TALLIES_MAX * PASSED_MAX as usize, "seed {seed}");
            }
        }
        for (summary, counted) in filter.take_counts() {
            *reported.entry(summary.action).or_insert(0) += counted.count;
        }
        assert_eq!(reported, sent, "seed {seed}");
    }
    assert!(admitted > 0 && summaries > 0, "{admitted} {summaries}");
}

#[test]
fn full_queue_keeps_changes_and_reports_every_dropped_event() {
    let mut queue = Queue::new(BrokerId(1));
    let large = |event: Event| event.with_list("padding", std::iter::repeat_n("x".repeat(250), 100));
    let (mut now, mut refusals) = (Time::ZERO, 0);
    while queue.dropped_total() < 100 {
        queue.record(now, Timestamp(0), large(refusal(refusals / 10, "flights")));
        (now, refusals) = (now + Duration::from_secs(1), refusals + 1);
    }
    let (dropped_refusals, mut changes) = (queue.dropped_total(), 0);
    while queue.dropped_total() < dropped_refusals + 3 {
        queue.record(Time::ZERO, Timestamp(0), large(Event::change("topic.create")));
        changes += 1;
    }
    let bytes = |is_change| -> usize {
        queue.records().filter(|it| it.is_change == is_change).map(|it| it.json.len()).sum()
    };
    assert!((CHANGE_BYTES_MAX - 30_000..=CHANGE_BYTES_MAX).contains(&bytes(true)));
    assert!(bytes(false) <= OTHER_BYTES_MAX);

    let mut records = drain(&mut queue);
    assert_eq!(records.last().map(|it| &it["details"]["changes"]), Some(&json!(3)));
    queue.stop(Timestamp(0));
    records.extend(drain(&mut queue));
    let sum = |action: &str, path: &str| -> u64 {
        records.iter().filter(|it| it["action"] == action).filter_map(|it| it.pointer(path)?.as_u64()).sum()
    };
    assert_eq!(sum("topic.read", "/count") + sum("audit.drop", "/details/others"), refusals);
    assert_eq!(sum("topic.create", "/count") + 3, changes);
    assert_eq!(records.last().map(|it| &it["action"]), Some(&json!("audit.stop")));
}

#[test]
fn changes_of_one_principal_leave_room_for_others() {
    let mut queue = Queue::new(BrokerId(1));
    let trim = |user| {
        Event::change("topic.trim")
            .by(origin(user, 1))
            .with_list("padding", std::iter::repeat_n("x".repeat(250), 100))
    };
    for round in 1..=2 {
        while queue.dropped_total() < round {
            queue.record(Time::ZERO, Timestamp(0), trim(1));
        }
        let bytes: usize = queue.records().map(|it| it.json.len()).sum();
        assert!((PRINCIPAL_CHANGE_BYTES_MAX - 30_000..=PRINCIPAL_CHANGE_BYTES_MAX).contains(&bytes));
        queue.record(Time::ZERO, Timestamp(0), trim(2));
        assert_eq!(queue.dropped_total(), round);
        assert_eq!(drain(&mut queue).iter().filter(|it| it["principal"] == "user-2").count(), 1);
    }
}
