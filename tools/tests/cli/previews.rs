//! A copy happens once, and a preview shows what the run will do.

use std::io::{BufRead, BufReader};

use quire_test_support::block_until;

use crate::dev_console::{Browser, assert_responds, read_all};
use crate::support::{Dev, error_text, words};
use crate::terminal::Terminal;

/// 2013-06-13T00:00Z.
const START_MS: i64 = 1_371_081_600_000;
const SECOND_HOUR: &str = "topic=t&from=2013-06-13T01:00Z&length=1h";

/// Returns a broker whose topic `t` has a record for each of these seconds. Every third record has no key.
fn dev_with_seconds(seconds: impl Iterator<Item = i64>) -> Dev {
    let dev = Dev::with_partitions("t", "1");
    dev.create_topic("copy", "3");
    let lines = seconds.enumerate().map(|(index, second)| {
        let key = (index % 3 > 0).then(|| format!("k{index}"));
        let line = serde_json::json!({ "key": key, "value": index.to_string(), "timestamp": START_MS + second * 1000 });
        format!("{line}\n")
    });
    dev.home.run_with_stdin(&words("produce t -i ndjson"), String::from_iter(lines));
    dev
}

/// Each minute of three hours has one record, and the minutes are shuffled.
fn dev_with_late_records() -> Dev {
    dev_with_seconds((0..180).map(|index| index * 77 % 180 * 60))
}

fn count_copies(dev: &Dev) -> usize {
    dev.home.stdout(&words("consume copy")).lines().count()
}

fn preview(browser: &Browser, change: &str, form: &str) -> String {
    read_all(browser.send("POST", &format!("/changes/{change}"), form))
}

fn form_in(preview: &str) -> String {
    let (_, rest) = preview.split_once(r#"name="form" value=""#).unwrap_or_else(|| panic!("{preview}"));
    rest.split('"').next().expect("a value").replace("&amp;", "&").replace('%', "%25").replace('+', "%2B")
}

#[test]
fn a_replay_skips_the_records_that_another_one_copies_meanwhile() {
    let dev = dev_with_seconds((0..30).map(|index| index / 10 * 2));
    let slow = dev.home.spawn(&words("replay t --into copy --partitioner murmur2 --skip-copied 0=0"));
    block_until("the slow replay has begun", || count_copies(&dev) > 0);
    dev.home.stdout(&words("replay t --into copy --partitioner murmur2 --skip-copied 0=0 --flat-out"));

    let ended = slow.end();
    assert!(ended.status.success(), "{}", error_text(&ended));
    assert_eq!(count_copies(&dev), 30);
}

#[test]
fn replays_that_start_together_copy_each_record_once() {
    let dev = dev_with_seconds(0..20_000);
    let line = words("replay t --into copy --partitioner murmur2 --skip-copied 0=0 --flat-out");
    for replay in [(); 3].map(|()| dev.home.spawn(&line)) {
        let ended = replay.end();
        assert!(ended.status.success(), "{}", error_text(&ended));
    }
    assert_eq!(count_copies(&dev), 20_000);
}

#[test]
fn a_replay_stops_when_its_destination_grows_and_its_continuation_copies_the_rest_once() {
    let dev = dev_with_seconds((0..60).map(|index| if index < 10 { 0 } else { 3600 }));
    let copy = "replay t --into copy --partitioner murmur2 --skip-copied 0=0";
    let mut slow = Terminal::start(&dev.home, &words(copy));
    block_until("the slow replay waits for the second hour", || count_copies(&dev) == 10);
    slow.wait_for_text("space pause");
    slow.press(b" ");
    slow.wait_for_text("⏸");

    dev.home.stdout(&words("topic alter copy --partitions 7"));
    dev.home.stdout(&words(&format!("{copy} --flat-out -n 40")));
    slow.press(b"n");
    slow.wait_for_text("has more partitions than at the start of the replay");
    assert_eq!(slow.wait_for_exit(), Some(1));
    assert_eq!(count_copies(&dev), 40);

    slow.wait_for_text("to continue:");
    slow.wait_for_text("quire ");
    let (_, notes) = dev.home.output(&words(slow.read_through("\n").trim_end()), 0);
    assert!(notes.contains("20 records acknowledged by \"copy\", 30 copied before"), "{notes}");
    let values = dev.home.stdout(&words("consume copy"));
    let mut values = Vec::from_iter(values.lines().map(|value| value.parse::<u32>().expect(value)));
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(0..60));
}

#[test]
fn another_producer_does_not_hold_a_replay_up() {
    let dev = dev_with_seconds(0..20_000);
    dev.create_topic("other", "1");
    dev.home.run_with_stdin(&words("produce other"), "other\n".repeat(200_000));
    let other = dev.home.spawn(&words("replay other --into copy --partitioner keep --rate 1000"));
    block_until("the other producer has begun", || count_copies(&dev) > 0);

    dev.home.stdout(&words("replay t --into copy --partitioner murmur2 --skip-copied 0=0 --flat-out"));
    drop(other);
    let values = dev.home.stdout(&words("consume copy"));
    assert_eq!(values.lines().filter(|value| *value != "other").count(), 20_000);
}

#[test]
fn the_console_skips_the_copies_of_a_later_replay() {
    let dev = dev_with_seconds([0, 2, 2, 2].into_iter());
    let browser = Browser::sign_in(&dev);
    let shown = preview(
        &browser,
        "replay-into-topic",
        "topic=t&from=2013-06-13&length=1h&speed=1&into=copy&partitioner=murmur2",
    );
    assert_responds(browser.confirm("replay-into-topic", &form_in(&shown)), "/jobs/1");
    dev.home.stdout(&words("replay t --into copy --partitioner murmur2 --skip-copied 0=0 --flat-out"));

    block_until("the job is done", || read_all(browser.send("GET", "/jobs/1", "")).contains(">done<"));
    assert_eq!(count_copies(&dev), 4);
}

#[test]
fn a_dry_run_counts_the_records_that_the_copy_skips() {
    let dev = dev_with_seconds(0..30);
    let copy = "replay t --into copy --partitioner murmur2 --skip-copied 0=0 --flat-out";
    dev.home.stdout(&words(&format!("{copy} -n 10")));
    let (_, notes) = dev.home.output(&words(&format!("{copy} --dry-run")), 0);
    assert!(notes.contains("skips 10 records"), "{notes}");
    let unsent = |command: &str| {
        let preview = dev.home.json(&words(&format!("{command} --dry-run --json"))).remove(0);
        ["skipped", "left_out"].map(|field| preview[field].as_u64())
    };
    assert_eq!(unsent(copy), [Some(10), Some(0)]);

    dev.home.stdout(&words("topic create table --config key.index.enable=true --partitions 1"));
    dev.home.run_with_stdin(&words("produce table -k :"), "k1:newer\n");
    let (_, notes) = dev.home.output(&words("replay t --into table --flat-out --dry-run"), 0);
    assert!(notes.contains("leaves out 1 record,"), "{notes}");
    assert_eq!(unsent("replay t --into table --flat-out"), [Some(0), Some(1)]);

    dev.home.stdout(&words("topic trim copy --before end --yes"));
    let refused = dev.home.expect_failure(&words(&format!("{copy} --dry-run")), 1);
    assert!(refused.contains("deleted copies would be sent again"), "{refused}");
}

#[test]
fn previews_of_late_records_have_exact_figures() {
    let dev = dev_with_late_records();
    let browser = Browser::sign_in(&dev);
    let figures = "t   60 records   2013-06-13T01:00:00Z to 2013-06-13T01:59:00Z";
    let hour = "replay t --from 2013-06-13T01:00Z --until 2013-06-13T02:00Z --flat-out";
    let dry_run = dev.home.stdout(&words(&format!("{hour} --dry-run")));
    assert!(dry_run.starts_with(figures), "{dry_run}");

    dev.home.stdout(&words(&format!("{hour} --into copy")));
    let shown = preview(&browser, "replay-into-topic", &format!("{SECOND_HOUR}&speed=flat-out&into=copy"));
    assert!(shown.contains(figures) && shown.contains("has copies of 60 records"), "{shown}");
    let shown = preview(
        &browser,
        "replay-into-topic",
        "topic=t&from=2013-06-13T02:00Z&length=1h&speed=flat-out&into=copy",
    );
    assert!(shown.contains("have no copy from this window"), "{shown}");

    let chart = read_all(browser.send("GET", &format!("/replay/histogram?{SECOND_HOUR}"), ""));
    assert!(chart.contains(">60 records in all") && chart.matches(": 1 record<").count() == 60, "{chart}");
    assert_responds(
        browser.send("GET", &format!("/replay/extent?{SECOND_HOUR}"), ""),
        "180 records. Its timestamps are out of order.",
    );
}

#[test]
fn a_search_with_only_a_start_explains_late_records_and_finds_no_gaps() {
    let dev = dev_with_late_records();
    let events = Browser::sign_in(&dev).send("GET", "/topics/t/records/events?from=2013-06-13T01:00Z", "");
    let status = BufReader::new(events).lines().map_while(Result::ok).find(|line| line.contains("Found "));
    let status = status.expect("the search ends");
    assert!(status.contains("older than From") && !status.contains("have no row"), "{status}");
}

#[test]
fn a_live_reset_is_refused_if_the_group_was_moved_after_its_dry_run() {
    let dev = dev_with_seconds(0..100);
    let reset_to =
        |offset: u32| dev.home.stdout(&words(&format!("group reset g --topic t --to {offset} --yes")));
    let browser = Browser::sign_in(&dev);
    reset_to(50);
    let shown = preview(&browser, "reset-group", "name=g&to=offset&offset=40&live=true");
    reset_to(60);
    assert_responds(browser.confirm("reset-group", &form_in(&shown)), "nothing was reset");

    let mut terminal = Terminal::start(&dev.home, &words("group reset g --to 40 --live"));
    terminal.wait_for_text("move 1 partition of group g?");
    reset_to(10);
    terminal.press(b"y\n");
    terminal.wait_for_text("nothing changed: the group's committed offsets have changed");
    assert_eq!(dev.home.json(&words("group describe g --json"))[0]["partitions"][0]["committed"], 10);
}
