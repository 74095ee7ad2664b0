//! The encoding of proposed heads.

use quire_protocol::LeaderEpoch;
use quire_protocol::rpc::controller as sent;

use super::HeadProposal;
use crate::controller::image::archive::wire::{decode_head, encode_head};
use crate::controller::image::records::DecodeError;

type Result<T> = std::result::Result<T, DecodeError>;

impl HeadProposal {
    pub(in crate::controller) fn to_wire(&self) -> sent::HeadProposal {
        let head = Some(encode_head(self.partition, Some(&self.head)));
        sent::HeadProposal { head, leader_epoch: self.leader_epoch.0, is_adopted: self.is_adopted }
    }

    pub(in crate::controller) fn from_wire(sent: sent::HeadProposal) -> Result<HeadProposal> {
        let (partition, head) = decode_head(sent.head.unwrap_or_default())?;
        Ok(HeadProposal {
            partition,
            leader_epoch: LeaderEpoch(sent.leader_epoch),
            head,
            is_adopted: sent.is_adopted,
        })
    }
}
