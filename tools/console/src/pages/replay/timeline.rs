//! Counts the records of a window from lookups by time, without reading them, and draws the counts.

use maud::{Html, html};
use quire_client::{Client, PartitionIndex, PartitionOffset, Position, Timestamp};
use quire_command::connect;
use quire_command::failure::Failure;
use quire_command::output::counted;
use quire_command::time;

use super::cursor::Cursor;
use super::selection::{Selection, Window};

const BARS_MAX: usize = 60;
/// The lookups for the bars. A window with records in many partitions has fewer bars.
const LOOKUPS_MAX: usize = 12_000;

/// The size of a window. Counts are differences of offsets, which include markers, aborted records, records of other times and
/// the gaps of compaction.
pub struct WindowSize {
    pub records: u64,
    /// The partitions that have records in the window.
    pub partitions: Vec<PartitionIndex>,
}

/// A part of a window with its number of records.
pub struct Bar {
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
    let mut size = WindowSize { records: 0, partitions: Vec::new() };
    for range in ranges.iter().filter(|range| !range.offsets.is_empty()) {
        size.records += range.offsets.end.since(range.offsets.start);
        size.partitions.push(range.partition);
    }
    Ok(size)
}

/// Returns the timestamp of the first record after the window.
pub async fn next_time(client: &Client, selection: &Selection) -> Result<Option<Timestamp>, Failure> {
    let all = partitions(client, &selection.topic).await?;
    let found = look_up(client, selection, &all, &[selection.window.until]).await?;
    Ok(found.iter().filter_map(|first| first.timestamp).min())
}

/// A late record counts in the bar of its neighbours, so the bars are exact only where timestamps rise.
pub async fn count_bars(
    client: &Client,
    selection: &Selection,
    partitions: &[PartitionIndex],
) -> Result<Vec<Bar>, Failure> {
    let window = selection.window;
    let count = ((LOOKUPS_MAX / partitions.len().max(1)).clamp(1, BARS_MAX) as i64).min(window.length_ms());
    let times: Vec<_> =
        (0..=count).map(|index| Timestamp(window.from.0 + window.length_ms() * index / count)).collect();
    let mut bars: Vec<_> = times.windows(2).map(|ends| Bar { from: ends[0], records: 0 }).collect();
    for offsets in look_up(client, selection, partitions, &times).await?.chunks_exact(times.len()) {
        bars.iter_mut().zip(offsets.windows(2)).for_each(|(bar, ends)| bar.records += count_between(ends));
    }
    Ok(bars)
}

/// Draws the bars. Each links to its moment; by keyboard, the field "From" does the same.
pub fn histogram(selection: &Selection, bars: &[Bar]) -> Html {
    let highest = bars.iter().map(|bar| bar.records).fold(1, u64::max);
    html! {
        svg.histogram viewBox={ "0 0 " (bars.len()) " 100" } preserveAspectRatio="none" aria-hidden="true" {
            @for (index, bar) in bars.iter().enumerate() {
                @let height = if bar.records == 0 { 0 } else { 4 + 90 * bar.records / highest };
                a href=(selection.address("/replay", Some(Cursor::before(bar.from)))) tabindex="-1" {
                    title { (time::show(bar.from)) ": " @if bar.records > 0 { "about " } (counted(bar.records, "record")) }
                    rect.column x=(index) width="1" height="100" {}
                    rect.bar x={ (index) ".08" } y=(100 - height) width="0.84" height=(height) {}
                }
            }
        }
    }
}

/// Returns the offset of each time, partition by partition.
async fn look_up(
    client: &Client,
    selection: &Selection,
    partitions: &[PartitionIndex],
    times: &[Timestamp],
) -> Result<Vec<PartitionOffset>, Failure> {
    let positions: Vec<_> = partitions
        .iter()
        .flat_map(|partition| times.iter().map(|time| (*partition, Position::Timestamp(*time))))
        .collect();
    Ok(client.admin().list_offsets_with(&selection.topic, positions, selection.reading.isolation()).await?)
}

fn count_between(ends: &[PartitionOffset]) -> u64 {
    ends[1].offset.0.saturating_sub(ends[0].offset.0)
}
