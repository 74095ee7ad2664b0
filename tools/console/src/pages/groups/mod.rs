//! The page.

mod list;

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new().merge(list::routes())
}
