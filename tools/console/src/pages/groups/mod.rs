//! Consumer groups: their list, the page of one group, and the changes to a group.

mod delete;
mod dismiss;
mod figures;
mod findings;
mod history;
mod list;
mod members;
mod page;
mod partitions;
mod pause;
mod reset;
mod watch;

use axum::routing::get;

use crate::change;
use crate::context::Routes;

const LAG_NOTE: &str = "Lag counts offsets, so it can include transaction markers, aborted records and compacted records. \
    In a partition without a commit, it counts from the start of the log.";

pub fn routes() -> Routes {
    Routes::new()
        .merge(list::routes())
        .route("/group", get(page::page))
        .route(page::STREAM_PATH, get(page::stream))
        .merge(change::routes::<reset::ResetGroup>())
        .merge(change::routes::<pause::PauseGroup>())
        .merge(change::routes::<dismiss::DismissLosses>())
        .merge(change::routes::<delete::DeleteGroup>())
}
