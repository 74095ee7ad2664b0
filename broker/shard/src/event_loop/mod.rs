//! The loop that drives a shard: [`event`] lists its inputs, [`router`] delivers them, and [`run`] collects them. [`pool`] starts and stops
//! all loops.

pub(crate) mod doorbell;
pub(crate) mod event;
pub(crate) mod pool;
pub(crate) mod router;
pub(crate) mod run;
