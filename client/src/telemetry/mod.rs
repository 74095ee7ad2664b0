//! The warnings and spans that the client reports through `tracing`.

pub(crate) mod slow_warning;
pub(crate) mod traces;
pub(crate) mod warning_limit;
