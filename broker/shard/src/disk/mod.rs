//! The threads for blocking disk work, so that shards do not wait. Each [task](crate::task) runs on a thread of [`flush`], or in the
//! [`journal_writer`].

pub(crate) mod flush;
pub(crate) mod journal_writer;
pub(crate) mod task_queue;
