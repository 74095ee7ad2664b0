//! Gives each member of a share group one last delivery at a time.
//!
//! A member fetches from several leaders at once, and a crash fails every record that it holds. The records that failed together reach
//! their last deliveries together. So a leader claims the member before such a delivery, and releases it at the acknowledgement.
//!
//! A claim without an acknowledgement stays until it expires, because a member that is closing still has fetches at other leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::TopicPartition;

use crate::Time;

/// Further claims succeed without being recorded, so that no group can stop the deliveries of another.
const CLAIMS_MAX: usize = 4096;

/// A leader's claim on a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The group id.
    pub group: Arc<str>,
    /// The member id.
    pub member: Arc<str>,
    /// The record's partition.
    pub partition: TopicPartition,
    /// Distinguishes a leader's claims, so that a late release does not end the next one.
    pub number: u64,
}

/// The claims for the groups that one broker coordinates. They are not stored.
#[derive(Debug, Default)]
pub struct LastDeliveries {
    /// Each claim with its expiry.
    claims: BTreeMap<GroupAndMember, (Claim, Time)>,
}

type GroupAndMember = (Arc<str>, Arc<str>);

impl LastDeliveries {
    /// Makes or renews a claim. Returns `false` if the member has a last delivery of another partition.
    pub fn claim(&mut self, now: Time, claim: Claim, duration: Duration) -> bool {
        self.claims.retain(|_, (_, until)| now < *until);

        let key = claim.key();
        match self.claims.get(&key) {
            Some((known, _)) if known.partition != claim.partition => return false,
            None if self.claims.len() >= CLAIMS_MAX => {}
            _ => _ = self.claims.insert(key, (claim, now + duration)),
        }
        true
    }

    /// Ends a claim, unless another has replaced it.
    pub fn release(&mut self, claim: &Claim) {
        let key = claim.key();
        if self.claims.get(&key).is_some_and(|(known, _)| known == claim) {
            self.claims.remove(&key);
        }
    }
}

impl Claim {
    fn key(&self) -> GroupAndMember {
        (self.group.clone(), self.member.clone())
    }
}
