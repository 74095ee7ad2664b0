//! The loop that drives a shard: [`event`] lists its inputs, [`router`] delivers them, and [`run`] applies them on the thread that
//! [`placement`] chooses. [`pool`] starts and stops all loops.

pub(crate) mod placement;
pub(crate) mod pool;
mod run;
