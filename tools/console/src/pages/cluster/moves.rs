//! The partitions that are moving to other brokers, with the bytes copied so far.

use futures_util::stream::{self, StreamExt};
use maud::{Html, html};
use quire_client::{BrokerId, Client, Error, ErrorCode, PartitionDescription};
use quire_command::cluster::rebalance::copy_progress;
use quire_command::output::{bytes, list, thousands};
use quire_command::topic::partitions::{has_known_offsets, is_moving, open_log};

use crate::{address, view};

const SHOWN_MAX: usize = 50;
/// The number of topics that are described at the same time.
const REQUESTS_MAX: usize = 16;

const COLUMNS: [(&str, &str); 6] = [
    ("Topic", "wide"),
    ("Partition", "number"),
    ("Leaves", ""),
    ("Joins", ""),
    ("Progress", "optional"),
    ("Copied", "number"),
];

/// Renders the moves, of which the cluster's status has counted `count`. Requests nothing if there are none.
pub async fn render(client: &Client, count: u32) -> Html {
    if count == 0 {
        return html! {};
    }
    let content = match super::in_time(find(client, SHOWN_MAX.min(count as usize))).await {
        Ok(moves) if moves.is_empty() => return html! {},
        Ok(moves) => html! {
            (view::table("Moves", &COLUMNS, html! { @for (topic, partition) in &moves { (render_row(topic, partition)) } }))
            @if count as usize > SHOWN_MAX { .pager { span { "The first " (moves.len()) " of " (thousands(count.into())) } } }
        },
        Err(failure) => html! { .padded { (view::failure(&failure)) } },
    };
    view::panel("Moves under way", content)
}

/// Searches the topics' metadata until it has found `wanted` moves.
async fn find(client: &Client, wanted: usize) -> Result<Vec<(String, PartitionDescription)>, Error> {
    let topics = stream::iter(client.admin().list_topics().await?);
    let mut described = topics.map(|topic| moves_of(client, topic.name)).buffered(REQUESTS_MAX);
    let mut moves = Vec::new();
    while moves.len() < wanted {
        match described.next().await {
            Some(Ok(more)) => moves.extend(more),
            Some(Err(error)) if error.code() == Some(ErrorCode::UnknownTopic) => {}
            Some(Err(error)) => return Err(error),
            None => break,
        }
    }
    moves.truncate(SHOWN_MAX);
    Ok(moves)
}

async fn moves_of(client: &Client, topic: String) -> Result<Vec<(String, PartitionDescription)>, Error> {
    if !client.admin().describe_topic_metadata(&topic).await?.partitions.iter().any(is_moving) {
        return Ok(Vec::new());
    }
    let partitions = client.admin().describe_topic(&topic).await?.partitions;
    Ok(partitions.into_iter().filter(is_moving).map(|partition| (topic.clone(), partition)).collect())
}

fn render_row(topic: &str, partition: &PartitionDescription) -> Html {
    let (copied, total) = copy_progress(partition, &partition.adding_replicas);
    let brokers =
        |ids: &[BrokerId]| if ids.is_empty() { "–".to_owned() } else { format!("broker {}", list(ids)) };
    let is_known = has_known_offsets(partition)
        && partition.adding_replicas.iter().all(|broker| open_log(partition, *broker).is_some());
    html! {
        tr {
            td.wide { a href={ (address::topic(topic)) "/partitions" } { (view::text(topic)) } }
            td.number { (partition.partition.0) }
            td { (brokers(&partition.removing_replicas)) }
            td { (brokers(&partition.adding_replicas)) }
            td.optional { @if is_known { progress max=(total.max(1)) value=(copied) aria-label="Copied" {} } }
            td.number { @if is_known { (bytes(copied)) span.muted { " of " (bytes(total)) } } @else { (view::unknown()) } }
        }
    }
}
