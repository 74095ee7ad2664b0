//! The list of topics, and a topic's partitions, settings and changes.

mod change_setting;
mod create;
mod delete;
mod header;
mod list;
mod lookup;
mod partitions;
mod produce;
mod purge;
mod resize;
mod settings;
mod trim;
mod undelete;

pub use self::undelete::offer as offer_undeletion;
use axum::routing::get;
use maud::{Html, html};
use quire_command::output::counted;

use header::header;
pub use header::records_header;

use crate::context::Routes;
use crate::{change, view};

/// The number of partitions that a preview lists.
const PLAN_ROWS_MAX: usize = 100;

pub fn routes() -> Routes {
    Routes::new()
        .merge(list::routes())
        .merge(partitions::routes())
        .route("/new-topic", get(create::page))
        .route(undelete::PATH, get(undelete::page))
        .route("/topics/{name}/settings", get(settings::page))
        .route("/topics/{name}/produce", get(produce::page))
        .merge(change::routes::<create::CreateTopic>())
        .merge(change::routes::<change_setting::ChangeSetting>())
        .merge(change::routes::<resize::AddPartitions>())
        .merge(change::routes::<resize::ChangeReplicas>())
        .merge(change::routes::<trim::TrimTopic>())
        .merge(change::routes::<delete::DeleteTopic>())
        .merge(change::routes::<purge::PurgeTopic>())
        .merge(change::routes::<undelete::UndeleteTopic>())
        .merge(change::routes::<produce::ProduceRecord>())
}

/// Renders the first partitions of a preview. Each item is the cells of one row.
fn plan_table(columns: &[(&str, &str)], rows: impl ExactSizeIterator<Item = Html>) -> Html {
    let left_out = rows.len().saturating_sub(PLAN_ROWS_MAX) as u64;
    html! {
        (view::table("Changed partitions", columns, html! { @for cells in rows.take(PLAN_ROWS_MAX) { tr { (cells) } } }))
        @if left_out > 0 { p.muted { "The table leaves out " (counted(left_out, "partition")) "." } }
    }
}
