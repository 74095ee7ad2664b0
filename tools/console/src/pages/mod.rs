//! The pages. Each module has the routes of its views, streams and changes.

mod audit;
mod cluster;
mod groups;
mod list;
mod mirrors;
mod now;
pub mod permissions;
mod ranges;
pub mod records;
mod replay;
mod topics;
mod transactions;

pub use topics::offer_undeletion;

use crate::context::Routes;

pub fn routes() -> Routes {
    let pages = [
        now::routes(),
        topics::routes(),
        records::routes(),
        groups::routes(),
        replay::routes(),
        cluster::routes(),
        transactions::routes(),
        audit::routes(),
    ];
    pages.into_iter().fold(Routes::new(), Routes::merge)
}
