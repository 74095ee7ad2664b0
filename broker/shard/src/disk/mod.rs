//! Blocking disk work, which other threads do so that shards do not wait: each [`task`] runs on a thread of [`flush`], or in the
//! [`journal_writer`]. [`health`] tracks whether the broker can write.

pub(crate) mod flush;
pub(crate) mod journal_writer;
pub(crate) mod task_queue;
