//! Running a machine on a partition of an internal topic.
//!
//! ```text
//!          Event             Input
//!  owner ─────────► Driver ────────► machine
//!        ◄─────────        ◄────────
//!         Command            Action
//! ```
//! The machine is [`Coordinating`]. The [`Driver`] decides when it leads, when the log may be read, and what the outcome of an
//! append means. The owner only moves bytes: it is a task in the broker, and a model in simulations.
//!
//! The driver and its owner guarantee to the machine:
//! - An append enters the log only while this node leads in the leader epoch of the append, and after all earlier ones. If one
//!   does not enter the log, no later one does before the next `Load`.
//! - `Confirm` is answered as committed only if no other node had committed anything in a later leader epoch at the time of the
//!   action.
//! - `Load` reads the committed log, after everything that the log contained at the time of the action is committed. An earlier
//!   append is part of that, or never enters the log.

mod driver;
mod machine;

pub use driver::{Command, Driver, Event, Leadership};
pub use machine::{Action, Coordinating, Input, KeyValue, Load, Now, RequestId, Serial};
