//! The coordinators' view: the table of open transactions, and the page of one transactional id.

use std::cmp::Reverse;
use std::sync::Arc;

use axum::extract::State;
use maud::{Html, html};
use quire_base::tasks::join_all;
use quire_client::acl::{Operation, ResourceType};
use quire_client::{PartitionIndex, TransactionDescription, TransactionFilter, TransactionState};
use quire_command::failure::Failure;
use quire_command::time::format_duration;
use quire_command::transaction::{OPEN_STATES, id_failure, list_transactions, marker_delay, open_for};
use quire_protocol::CollectBTree;
use serde::Deserialize;

use super::Query;
use super::abort::AbortTransaction;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::list::figure;
use crate::pages::permissions::{may, may_change};
use crate::pages::ranges;
use crate::params::Params;
use crate::view::{self, Page, PageError, Paging, Section, Tone};
use crate::{address, change};

pub const PATH: &str = "/transaction";
pub const TITLE: &str = "Open transactions";
const RANGES_MAX: usize = 32;
const COLUMNS: [(&str, &str); 6] = [
    ("Transactional id", "wide"),
    ("State", ""),
    ("User", ""),
    ("Open for", "number"),
    ("Timeout", "number"),
    ("Actions", "number"),
];

#[derive(Deserialize)]
pub struct IdQuery {
    id: String,
}

/// Renders the open transactions, oldest first.
pub async fn render(context: Arc<Context>, query: Query) -> Result<Html, Failure> {
    let mut listed =
        list_transactions(&context.client, &TransactionFilter::default().states(OPEN_STATES)).await?;
    listed.transactions.sort_by_key(|transaction| Reverse(transaction.age));
    let paging = Paging::new(query.ids, listed.transactions.len());
    let rows: Vec<_> =
        listed.transactions[paging.range()].iter().map(|it| render_row(&context, it)).collect();
    let rows = join_all(rows).await;
    // Only a permission for all ids matches the empty name.
    let sees_all = may(&context, Operation::Describe, ResourceType::TransactionalId, "").await;
    Ok(html! {
        @for cause in &listed.unknown { p.notice.warning { "Transactions may be missing: " (view::text(cause)) "." } }
        @if rows.is_empty() {
            (view::empty_state(if sees_all { "No coordinator reports an open transaction." } else { "None that you may see." }))
        } @else {
            (view::table(TITLE, &COLUMNS, html! { @for row in &rows { (row) } }))
        }
        (paging.links(|page| address::with_query(super::PATH, &Query { ids: Some(page), ..query.clone() })))
        @if !sees_all { p.footnote { "This list has only the transactional ids that you may describe." } }
    })
}

pub async fn page(
    State(context): State<Arc<Context>>,
    Params(IdQuery { id }): Params<IdQuery>,
) -> Result<Page, PageError> {
    let transaction = describe(&context, &id).await?;
    let abort = abort_button(&context, &transaction).await;
    let age = open_for(&transaction)
        .map_or_else(|| view::absent("not open"), |age| html! { (format_duration(age)) });
    let participants = html! {
        .padded {
            (render_participants(&transaction.partitions, &transaction.groups))
            @for missing in &transaction.missing_markers {
                p.notice.warning { "The transaction waits for these markers: " (view::text(marker_delay(missing))) "." }
                (render_participants(&missing.partitions, &missing.groups))
            }
        }
    };
    let body = html! {
        (view::heading(view::name(&id), html! { a.button href=(super::PATH) { "All transactions" } (abort) }))
        dl.stats {
            (view::stat("State", transaction.state.name()))
            (view::stat("Open for", age))
            (view::stat("Timeout", format_duration(transaction.timeout)))
            (view::stat("User", view::name(&transaction.principal)))
            (view::stat("Producer id", transaction.producer_id))
            (view::stat("Producer epoch", transaction.producer_epoch))
            (view::stat("Coordinator", format!("broker {}", transaction.coordinator)))
        }
        @if OPEN_STATES.contains(&transaction.state) { (view::panel("Partitions and groups", participants)) }
        (CommandLine::new(&context.options.choice, "transaction describe").argument(&id))
    };
    Ok(Page::new(Section::Cluster, &id, body))
}

pub async fn describe(context: &Context, id: &str) -> Result<TransactionDescription, Failure> {
    context.client.admin().describe_transaction(id).await.map_err(|error| id_failure("describe", id, error))
}

pub fn link(id: &str) -> Html {
    html! { a href=(address::with_query(PATH, &[("id", id)])) { (view::name(id)) } }
}

pub fn render_participants(partitions: &[(String, PartitionIndex)], groups: &[String]) -> Html {
    html! {
        ul.steps {
            @for of_topic in partitions.chunk_by(|a, b| a.0 == b.0) {
                li {
                    "topic " a href=(address::topic(&of_topic[0].0)) { (view::text(&of_topic[0].0)) }
                    (if of_topic.len() == 1 { ", partition " } else { ", partitions " })
                    (ranges::format(&of_topic.iter().map(|(_, index)| index.0).collect_set(), RANGES_MAX))
                }
            }
            @for group in groups { li { "offsets of group " a href=(address::group(group)) { (view::name(group)) } } }
            @if partitions.is_empty() && groups.is_empty() { li { (view::absent("no topic or group that you may see")) } }
        }
    }
}

async fn render_row(context: &Context, transaction: &TransactionDescription) -> Html {
    let abort = abort_button(context, transaction).await;
    let is_overdue = transaction.age > Some(transaction.timeout);
    html! {
        tr {
            td.wide { (link(&transaction.transactional_id)) }
            td {
                (view::badge(Tone::Neutral, transaction.state.name()))
                @if is_overdue { " " (view::badge(Tone::Warning, "overdue")) }
            }
            td.clip data-label="user" { (view::name(&transaction.principal)) }
            td.number data-label="open for" { (figure(transaction.age.map(format_duration))) }
            td.number data-label="timeout" { (format_duration(transaction.timeout)) }
            td.number { (abort) }
        }
    }
}

/// A transaction whose outcome is decided cannot be aborted.
async fn abort_button(context: &Context, transaction: &TransactionDescription) -> Html {
    let id = &transaction.transactional_id;
    let is_offered = transaction.state == TransactionState::Ongoing
        && may_change(context, Operation::Write, ResourceType::TransactionalId, id).await;
    html! { @if is_offered { (change::button(context, &AbortTransaction::of(transaction), "Abort")) } }
}
