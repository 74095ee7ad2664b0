//! Time: the wall clock, dates as text, a timer, and a consumer's time slice.

pub(crate) mod alarm;
pub(crate) mod clock;
pub(crate) mod cooperation;
pub mod moment;
