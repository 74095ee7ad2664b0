//! Mirrors: topics that copy a topic of another cluster, with the same offsets.

pub(crate) mod settings;
pub(crate) mod source;
