//! The records of classic groups: the state of the protocol, and each member with its assignment.
//!
//! ```text
//! group   … | protocol type | phase | protocol | leader        after the fields that all groups have
//!           | text          | 1     | text     | text
//! member  v | instance | client | host | principal | session | rebalance | n | protocol … | assignment
//!           |          |        |      |           | u32 ms  | u32 ms    | 1 | text bytes | optional bytes
//! ```
//! Bytes have a `u32` length before them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_protocol::{Timestamp, limits};

use super::{DecodeError, FieldReader, VERSION, Writer};

/// The state of a group with classic members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicProtocol {
    /// The protocol type, for example `consumer` or `connect`.
    pub protocol_type: Arc<str>,
    /// The phase of the current rebalance.
    pub phase: Phase,
    /// The protocol that the last generation selected; empty before the first.
    pub protocol: Arc<str>,
    /// The group leader of that generation; empty if it has left.
    pub leader: Arc<str>,
}

/// The rebalance phase of a classic group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The group waits for its members to rejoin: Kafka's `PreparingRebalance`.
    Joining,
    /// A generation has started, and waits for the leader's assignment: Kafka's `CompletingRebalance`.
    Syncing,
    /// Every member has its assignment, or the group is empty.
    Stable,
}

/// A classic member, with its assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClassicMember {
    /// The instance id of a static member.
    pub instance: Option<Arc<str>>,
    /// The client id.
    pub client: Arc<str>,
    /// The member's address.
    pub host: Arc<str>,
    /// The principal that the member joined as.
    pub principal: Arc<str>,
    /// The session timeout, in whole milliseconds.
    pub session: Duration,
    /// The rebalance timeout, in whole milliseconds.
    pub rebalance: Duration,
    /// The protocols that the member supports, the preferred one first.
    pub protocols: Vec<MemberProtocol>,
    /// The member's last assignment; `None` before the first.
    pub assignment: Option<Bytes>,
    /// Since when the member has been running; `None` if an older release wrote the record.
    pub running_since: Option<Timestamp>,
}

/// A protocol that a member supports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberProtocol {
    /// The protocol's name.
    pub name: Arc<str>,
    /// The member's metadata for this protocol, which the group leader receives.
    pub metadata: Bytes,
}

pub(super) fn encode_protocol(out: &mut Writer, protocol: &ClassicProtocol) {
    let phase = match protocol.phase {
        Phase::Joining => 1,
        Phase::Syncing => 2,
        Phase::Stable => 3,
    };
    out.put_text(&protocol.protocol_type)
        .put_u8(phase)
        .put_text(&protocol.protocol)
        .put_text(&protocol.leader);
}

pub(super) fn decode_protocol(fields: &mut FieldReader<'_>) -> Result<ClassicProtocol, DecodeError> {
    Ok(ClassicProtocol {
        protocol_type: fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?,
        phase: match fields.read_u8()? {
            1 => Phase::Joining,
            2 => Phase::Syncing,
            3 => Phase::Stable,
            _ => return Err(DecodeError::Field("phase")),
        },
        protocol: fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?,
        leader: fields.read_member_id()?,
    })
}

pub(super) fn encode_member(member: &ClassicMember) -> Vec<u8> {
    let mut out = Writer(vec![VERSION]);
    out.put_option(member.instance.as_ref(), |out, text| out.put_text(text));
    out.put_text(&member.client).put_text(&member.host).put_text(&member.principal);
    out.put_u32(member.session.as_millis() as u32).put_u32(member.rebalance.as_millis() as u32);
    out.put_u8(member.protocols.len() as u8);
    for protocol in &member.protocols {
        out.put_text(&protocol.name).put_blob(&protocol.metadata);
    }
    out.put_option(member.assignment.as_ref(), |out, assignment| out.put_blob(assignment));
    out.0
}

pub(super) fn decode_member(fields: &mut FieldReader<'_>) -> Result<ClassicMember, DecodeError> {
    let instance = fields.read_option(|fields| fields.read_text(limits::GROUP_TEXT_BYTES_MAX))?;
    let client = fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?;
    let host = fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?;
    let principal = fields.read_text(limits::PRINCIPAL_BYTES_MAX)?;
    let session = Duration::from_millis(fields.read_u32()?.into());
    let rebalance = Duration::from_millis(fields.read_u32()?.into());
    let count = usize::from(fields.read_u8()?);
    if count > limits::GROUP_PROTOCOLS_MAX {
        return Err(DecodeError::Field("number of protocols"));
    }
    let mut protocols = Vec::new();
    for _ in 0..count {
        let name = fields.read_text(limits::GROUP_TEXT_BYTES_MAX)?;
        let metadata = fields.read_blob(limits::GROUP_METADATA_BYTES_MAX)?;
        protocols.push(MemberProtocol { name, metadata });
    }
    let assignment = fields.read_option(|fields| fields.read_blob(limits::GROUP_METADATA_BYTES_MAX))?;
    Ok(ClassicMember {
        instance,
        client,
        host,
        principal,
        session,
        rebalance,
        protocols,
        assignment,
        running_since: None,
    })
}
