//! What speaks to clients: a folder for each protocol. Listeners translate, and [`crate::handlers`] serve.

pub(crate) mod http;
pub(crate) mod kafka;
pub(crate) mod quic;
mod slots;
