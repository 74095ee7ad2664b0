//! The identity of a member in requests of both protocols.

use std::sync::Arc;

use super::records::Generation;

/// The member that sends a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberRef {
    /// The member id.
    pub member: Arc<str>,
    /// The member epoch, or a classic member's generation.
    pub epoch: Generation,
    /// The principal that sends the request.
    pub principal: Arc<str>,
    /// A static classic member's instance id. The request is rejected if another member has taken it over.
    pub instance: Option<Arc<str>>,
}
