//! A topic's records: the newest ones, a search, a tail, and the page of one record.
//!
//! ```text
//! list ─► search ─► scan ─► matches ─► source ─► client
//!    └──► tail ───────────────┘
//! ```

mod content;
mod limiter;
mod list;
mod matches;
mod query;
mod record;
mod row;
mod scan;
mod search;
mod source;
mod tail;
mod time_search;

use axum::routing::get;
pub use limiter::RowLimiter;
pub use row::{COLUMNS, Row};

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new()
        .route("/topics/{name}", get(list::page))
        .route("/topics/{name}/records/events", get(list::events))
        .route("/topics/{name}/records/{partition}/{offset}", get(record::page))
        .route("/topics/{name}/records/{partition}/{offset}/{part}", get(record::download))
}
