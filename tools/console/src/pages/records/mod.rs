//! A topic's records: the newest ones, a search, a tail, a download, and the page of one record.
//!
//! ```text
//! list ─► search ─► scan ─► matches ─► source ─► client
//!    └──► tail ───────────────┘
//! ```

mod content;
mod download;
mod export;
mod held_back;
mod limiter;
mod list;
mod matches;
mod query;
mod reading;
mod record;
mod row;
mod scan;
mod search;
mod source;
mod tail;
mod time_search;
mod undecoded;
mod visibility;

pub use self::query::DELETED_RECORDS;
use axum::routing::get;
pub use held_back::HeldBack;
pub use limiter::RowLimiter;
pub use reading::{ReadAs, Reading};
pub use row::{COLUMNS, Row, render_rows};
pub use source::TopicSource;
pub use undecoded::Undecoded;

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new()
        .route("/topics/{name}", get(list::page))
        .route("/topics/{name}/records/events", get(list::events))
        .route("/topics/{name}/download/{format}", get(download::respond))
        .route("/topics/{name}/records/{partition}/{offset}", get(record::page))
        .route("/topics/{name}/records/{partition}/{offset}/{part}", get(record::download))
}
