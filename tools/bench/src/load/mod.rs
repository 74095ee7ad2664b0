//! The tasks that produce and consume, each with its own connection.

pub mod consume;
pub mod groups;
pub mod layout;
pub mod outstanding;
pub mod produce;
pub mod reading;
pub mod sender;
