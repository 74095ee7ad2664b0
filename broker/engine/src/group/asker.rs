//! How requests of both protocols name their member.

use std::sync::Arc;

use super::records::Generation;

/// The member that sends a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Asker {
    /// Its id.
    pub member: Arc<str>,
    /// Its epoch; of a classic member the generation that was last reported to it.
    pub epoch: Generation,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// The instance id of a classic member, if it has one. If another member has it by now, the request is refused as such.
    pub instance: Option<Arc<str>>,
}
