//! The encoding of proposed heads.

use quire_protocol::LeaderEpoch;
use quire_protocol::rpc::controller as sent;

use super::HeadProposal;
use crate::controller::image::archive::wire::encode_head;
use crate::controller::image::codec::{Codec, Decoded};

impl Codec<sent::HeadProposal> for HeadProposal {
    fn to_proto(&self) -> sent::HeadProposal {
        let head = Some(encode_head(self.partition, Some(&self.head)));
        sent::HeadProposal { head, leader_epoch: self.leader_epoch.0, is_adopted: self.is_adopted }
    }

    fn from_proto(sent: sent::HeadProposal) -> Decoded<HeadProposal> {
        let (partition, head) = Codec::from_proto(sent.head.unwrap_or_default())?;
        let leader_epoch = LeaderEpoch(sent.leader_epoch);
        Ok(HeadProposal { partition, leader_epoch, head, is_adopted: sent.is_adopted })
    }
}
