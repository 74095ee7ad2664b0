//! The list of topics, and a topic's partitions, settings and changes.

mod header;
mod list;

pub use header::header;

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new().merge(list::routes())
}
