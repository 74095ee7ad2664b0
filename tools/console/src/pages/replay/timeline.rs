//! Counts the records of a window from lookups by time, and draws the counts. Only a window with late records is read.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::try_join_all;
use maud::{Html, html};
use quire_client::{Client, Offset, PartitionIndex, Position, TimeRange, Timestamp};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::output::counted;
use quire_command::replay::span;
use quire_command::time;

use super::cursor::Cursor;
use super::selection::{Selection, Window};

const BARS_MAX: usize = 60;
/// The lookups for the bars. A window with records in many partitions has fewer bars.
const LOOKUPS_MAX: usize = 12_000;
/// Producers' clocks differ, so neighbouring bars may share up to one in so many offsets.
const SHARED_OFFSETS_RATIO: u64 = 50;
const READ_TIME_MAX: Duration = Duration::from_secs(5);

/// The size of a window. Counts are differences of offsets, which include markers, aborted records, records of other times and
/// the gaps of compaction.
pub struct WindowSize {
    pub records: u64,
    /// The partitions that have records in the window.
    pub partitions: Vec<PartitionIndex>,
    ranges: Vec<(PartitionIndex, Range<Offset>)>,
}

/// The records of a window over time.
pub struct Bars {
    bars: Vec<Bar>,
    pub records: u64,
    /// Whether the counts are of records, and not of offsets.
    pub is_exact: bool,
}

/// A part of a window with its number of records.
struct Bar {
    from: Timestamp,
    records: u64,
}

pub async fn partitions(client: &Client, topic: &str) -> Result<Vec<PartitionIndex>, Failure> {
    let described = client.admin().describe_topic_metadata(topic).await;
    let described = described.map_err(|error| connect::existing_topic_failure(topic, error))?;
    Ok(described.partitions.iter().map(|it| it.partition).collect())
}

pub async fn measure(client: &Client, selection: &Selection, window: Window) -> Result<WindowSize, Failure> {
    let all = partitions(client, &selection.topic).await?;
    let ranges = client
        .admin()
        .list_time_range(&selection.topic, all, window.times(), selection.reading.isolation())
        .await?;
    let mut size = WindowSize { records: 0, partitions: Vec::new(), ranges: Vec::new() };
    for range in ranges.iter().filter(|range| !range.offsets.is_empty()) {
        size.records += range.offsets.end.since(range.offsets.start);
        size.partitions.push(range.partition);
        size.ranges.push((range.partition, range.offsets.clone()));
    }
    Ok(size)
}

/// Returns the timestamp of the first record after the window.
pub async fn next_time(client: &Client, selection: &Selection) -> Result<Option<Timestamp>, Failure> {
    let all = partitions(client, &selection.topic).await?;
    let positions =
        Vec::from_iter(all.into_iter().map(|it| (it, Position::Timestamp(selection.window.until))));
    let found =
        client.admin().list_offsets_with(&selection.topic, positions, selection.reading.isolation()).await?;
    Ok(found.iter().filter_map(|first| first.timestamp).min())
}

/// Returns `None` if the window has late records, and is too large to read.
pub async fn count_bars(
    client: &Client,
    selection: &Selection,
    size: &WindowSize,
) -> Result<Option<Bars>, Failure> {
    let window = selection.window;
    let count =
        ((LOOKUPS_MAX / size.partitions.len().max(1)).clamp(1, BARS_MAX) as i64).min(window.length_ms());
    let times: Vec<_> =
        (0..=count).map(|index| Timestamp(window.from.0 + window.length_ms() * index / count)).collect();
    let mut bars: Vec<_> = times.windows(2).map(|ends| Bar { from: ends[0], records: 0 }).collect();

    let isolation = selection.reading.isolation();
    if !span::has_other_times(client, &selection.topic, &size.ranges, window.times(), isolation).await? {
        let admin = client.admin();
        let mut lookups = Vec::new();
        for ends in times.windows(2) {
            let times = TimeRange { from: Some(ends[0]), until: Some(ends[1]) };
            lookups.push(admin.list_time_range(&selection.topic, size.partitions.clone(), times, isolation));
        }
        let found = try_join_all(lookups).await?;
        let counts =
            found.iter().map(|ranges| ranges.iter().map(|it| it.offsets.end.since(it.offsets.start)).sum());
        let counts: Vec<u64> = counts.collect();
        // The offsets of two bars overlap only where timestamps go back.
        if counts.iter().sum::<u64>() <= size.records + size.records / SHARED_OFFSETS_RATIO {
            bars.iter_mut().zip(counts).for_each(|(bar, records)| bar.records = records);
            return Ok(Some(Bars { bars, records: size.records, is_exact: false }));
        }
    }

    let read = selection.read_all(client, |record| {
        let index = bars.partition_point(|bar| bar.from <= record.timestamp).saturating_sub(1);
        bars[index].records += 1;
    });
    let Ok(read) = tokio::time::timeout(READ_TIME_MAX, read).await else { return Ok(None) };
    read?;
    Ok(Some(Bars { records: bars.iter().map(|bar| bar.records).sum(), bars, is_exact: true }))
}

/// Draws the bars. Each links to its moment; by keyboard, the field "From" does the same.
pub fn histogram(selection: &Selection, Bars { bars, is_exact, .. }: &Bars) -> Html {
    let highest = bars.iter().map(|bar| bar.records).fold(1, u64::max);
    html! {
        svg.histogram viewBox={ "0 0 " (bars.len()) " 100" } preserveAspectRatio="none" aria-hidden="true" {
            @for (index, bar) in bars.iter().enumerate() {
                @let height = if bar.records == 0 { 0 } else { 4 + 90 * bar.records / highest };
                a href=(selection.address("/replay", Some(Cursor::before(bar.from)))) tabindex="-1" {
                    title { (time::show(bar.from)) ": " @if bar.records > 0 && !is_exact { "about " } (counted(bar.records, "record")) }
                    rect.column x=(index) width="1" height="100" {}
                    rect.bar x={ (index) ".08" } y=(100 - height) width="0.84" height=(height) {}
                }
            }
        }
    }
}
