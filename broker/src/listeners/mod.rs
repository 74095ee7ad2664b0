//! One folder per protocol. Listeners translate messages; [`crate::handlers`] authorize and serve them.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod native;
mod slots;
