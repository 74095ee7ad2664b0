//! The leaders' view: the partitions in which an open transaction holds back committed reads.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use maud::{Html, html};
use quire_client::{Client, Position};
use quire_command::failure::Failure;
use quire_command::group::explain::TRANSACTION_AGE_MIN;
use quire_command::output::{counted, thousands};
use quire_command::time::format_duration;
use quire_command::transaction::hanging::{Checked, check};

use super::abort::AbortInPartition;
use super::{PATH, Query, ids};
use crate::context::Context;
use crate::monitor::Traffic;
use crate::pages::list::figure;
use crate::pages::permissions::may_administer;
use crate::view::{self, Paging, Tone};
use crate::{address, change};

pub const TITLE: &str = "Blocked partitions";
const CONCURRENT_TOPICS: usize = 16;
/// Topics that are not checked within this time are only counted.
const CHECK_TIME_MAX: Duration = Duration::from_secs(5);
const NAMED_GROUPS_MAX: usize = 3;
const COLUMNS: [(&str, &str); 9] = [
    ("Topic", ""),
    ("Partition", "number"),
    ("Transaction", ""),
    ("State", ""),
    ("Open for", "number"),
    ("First offset", "number"),
    ("Offsets held back", "number"),
    ("Waiting groups", "wide"),
    ("Actions", "number"),
];

/// One transaction in one partition.
struct Blocked {
    topic: String,
    checked: Checked,
    /// The offsets from the transaction's first one to the high watermark.
    held_back: Option<u64>,
}

#[derive(Default)]
struct Survey {
    blocked: Vec<Blocked>,
    unchecked_topics: u64,
    /// Why one of those topics was not checked.
    failure: Option<Failure>,
}

/// Renders the hanging transactions, and then the others, oldest first.
pub async fn render(context: Arc<Context>, query: Query) -> Result<Html, Failure> {
    let Survey { mut blocked, unchecked_topics, failure } = match &query.topic {
        Some(topic) => {
            Survey { blocked: check_topic(&context.client, topic.clone()).await?, ..Survey::default() }
        }
        None => check_all_topics(&context.client).await?,
    };
    blocked.sort_by_key(|it| Reverse((it.checked.is_hanging == Some(true), it.checked.open.age)));
    let (traffic, may_abort) = tokio::join!(context.monitor.traffic.read(), may_administer(&context));
    let topics = traffic.value().into_iter().flat_map(|traffic| &traffic.topics);
    let unavailable: u64 = topics
        .filter(|it| query.topic.as_ref().is_none_or(|name| *name == it.name))
        .map(|it| it.unavailable)
        .sum();
    let paging = Paging::new(query.partitions, blocked.len());
    let rows = html! { @for row in &blocked[paging.range()] { (render_row(&context, row, traffic.value(), may_abort)) } };
    Ok(html! {
        @if unchecked_topics > 0 {
            p.notice.warning { (counted(unchecked_topics, "topic")) " could not be checked. Name a topic to check it alone." }
        }
        @if let Some(failure) = &failure { (view::failure(failure)) }
        @if unavailable > 0 { p.notice.warning { "Transactions in " (counted(unavailable, "unavailable partition")) " may be missing." } }
        @if blocked.is_empty() { (view::empty_state("No blocked partition was found.")) } @else { (view::table(TITLE, &COLUMNS, rows)) }
        (paging.links(|page| address::with_query(PATH, &Query { partitions: Some(page), ..query.clone() })))
        p.footnote {
            "Committed reads stop at the first offset of an open transaction. The list has each partition's oldest transactions \
             that have been open for " (format_duration(TRANSACTION_AGE_MIN)) ", in the topics that you may see."
            @if blocked.iter().any(|it| it.checked.is_hanging.is_none()) {
                " To tell whether a transaction hangs, every coordinator must respond, and you need “describe” on all transactional ids."
            }
        }
    })
}

async fn check_all_topics(client: &Client) -> Result<Survey, Failure> {
    let topics = client.admin().list_topics().await?;
    let mut survey = Survey { unchecked_topics: topics.len() as u64, ..Survey::default() };
    let checks =
        stream::iter(topics).map(|topic| check_topic(client, topic.name)).buffer_unordered(CONCURRENT_TOPICS);
    for result in checks.take_until(tokio::time::sleep(CHECK_TIME_MAX)).collect::<Vec<_>>().await {
        match result {
            Ok(blocked) => {
                survey.blocked.extend(blocked);
                survey.unchecked_topics -= 1;
            }
            Err(failure) => survey.failure = Some(failure),
        }
    }
    Ok(survey)
}

async fn check_topic(client: &Client, topic: String) -> Result<Vec<Blocked>, Failure> {
    let checked = check(client, &topic, |open| open.age >= TRANSACTION_AGE_MIN).await?;
    let positions: Vec<_> = checked.iter().map(|it| (it.open.partition, Position::End)).collect();
    let mut ends = client.admin().list_offsets(&topic, positions).await.unwrap_or_default().into_iter();
    let blocked = checked.into_iter().map(|checked| Blocked {
        topic: topic.clone(),
        held_back: ends.next().map(|end| end.offset.0.saturating_sub(checked.open.first_offset.0)),
        checked,
    });
    Ok(blocked.collect())
}

fn render_row(context: &Context, blocked: &Blocked, traffic: Option<&Traffic>, may_abort: bool) -> Html {
    let Blocked { topic, checked: Checked { open, transactional_id, is_hanging }, held_back } = blocked;
    let (state, action) = match is_hanging {
        Some(true) => (view::badge(Tone::Bad, "hanging"), Some("Abort here")),
        Some(false) => (view::badge(Tone::Neutral, "open"), None),
        None => (view::badge(Tone::Warning, "open or hanging"), Some("Force an abort")),
    };
    let abort = AbortInPartition::of(topic, &blocked.checked);
    html! {
        tr {
            td.clip { a href=(address::with_query(&address::topic(topic), &[("partition", open.partition.0)])) { (view::text(topic)) } }
            td.number data-label="partition" { (open.partition.0) }
            td.clip { (transactional_id.as_deref().map_or_else(|| view::absent(&format!("producer {}", open.producer_id)), ids::link)) }
            td { (state) }
            td.number data-label="open for" { (format_duration(open.age)) }
            td.number data-label="first offset" { (thousands(open.first_offset.0)) }
            td.number data-label="offsets held back" { (figure(held_back.map(thousands))) }
            td.wide data-label="waiting groups" { (traffic.map_or_else(view::unknown, |traffic| render_groups(traffic, blocked))) }
            td.number { @if let Some(label) = action.filter(|_| may_abort) { (change::button(context, &abort, label)) } }
        }
    }
}

fn render_groups(traffic: &Traffic, blocked: &Blocked) -> Html {
    let waiting = traffic
        .groups
        .iter()
        .filter(|group| group.blocking_producers.contains(&blocked.checked.open.producer_id));
    let waiting: Vec<_> = waiting.filter(|group| group.topics.contains(&blocked.topic)).collect();
    let is_complete = traffic.missing_groups.is_empty() && traffic.unmeasured_groups == 0;
    html! {
        @for (index, group) in waiting.iter().take(NAMED_GROUPS_MAX).enumerate() {
            @if index > 0 { ", " }
            a href=(address::group(&group.name)) { (view::name(&group.name)) }
        }
        @if waiting.len() > NAMED_GROUPS_MAX { span.muted { " and " (waiting.len() - NAMED_GROUPS_MAX) " more" } }
        @if waiting.is_empty() { (if is_complete { view::absent("none that you may see") } else { view::unknown() }) }
    }
}
