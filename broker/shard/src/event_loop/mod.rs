//! The loop that drives a shard: [`run`] applies its events on the thread that [`placement`] chooses. [`pool`] starts and stops all loops.

pub(crate) mod placement;
pub(crate) mod pool;
mod run;
