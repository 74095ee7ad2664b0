//! Client-facing protocols, one folder each. Listeners translate messages, and [`crate::handlers`] authorize
//! and serve them.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod quic;
mod slots;
