//! Runs a state machine on a partition of an internal topic.
//!
//! ```text
//!          Event             Input                   calls
//!  owner ─────────► Driver ────────► Coordinator ───────────► StateMachine
//!        ◄─────────        ◄────────             ◄───────────
//!         Command            Action                  Output
//! ```
//! The [`StateMachine`] decides requests and applies records. The [`Coordinator`] loads it, appends its records, and holds
//! responses back until those are committed. The [`Driver`] tracks the partition's leadership and decides when the log may be
//! read. The owner only does I/O: it is a task in the broker, and a model in simulations.
//!
//! The driver and its owner guarantee:
//! - An append enters the log only while this broker leads in the append's leader epoch, and after all earlier appends. If one
//!   does not enter the log, no later one does before the next `LoadId`.
//! - `Confirm` succeeds only if no other broker had committed in a later leader epoch at the time of the action.
//! - `LoadId` reads the log after everything that it contained at the time of the action is committed. An earlier append is part
//!   of that, or never enters the log.

mod coordinator;
mod driver;
mod machine;
pub mod note;
mod output;
mod topic;

pub use coordinator::Coordinator;
pub use driver::{Command, Driver, Event, Leadership};
pub use machine::{
    Action, AppendSerial, Input, KeyValue, LoadId, Now, Rejection, Reply, RequestId, StateMachine,
};
pub use output::Output;
pub use topic::offsets_topic_config;
