//! A topic's records: the newest ones, a search, a tail, and the page of one record.

mod limiter;
mod row;

pub use limiter::RowLimiter;
pub use row::{COLUMNS, row};

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new()
}
