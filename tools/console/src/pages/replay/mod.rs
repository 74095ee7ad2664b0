//! The page.

use crate::context::Routes;

pub fn routes() -> Routes {
    Routes::new()
}
