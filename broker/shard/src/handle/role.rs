//! This broker's role in a partition, as request handlers see it.
//!
//! The shard publishes the role that it has applied, but a shard can wait for a hung disk indefinitely. So the metadata restricts that
//! role as soon as it arrives. The metadata alone never grants anything, because only the shard knows the state of the log.

use quire_protocol::{BrokerId, LeaderEpoch};

use crate::assignment::Assignment;

/// This broker's current role in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionRole {
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    /// Whether this broker leads.
    pub is_leading: bool,
    /// The high watermark has reached the leader epoch's start. Only then do clients get the end offset.
    pub is_settled: bool,
    /// Whether committed records can be read here: this broker leads, or is an in-sync follower.
    pub is_readable: bool,
    /// Whether the ISR is large enough to commit.
    pub has_enough_replicas: bool,
    /// Whether every in-sync follower has truncated its log to this leader's. Set only while a mirror is being promoted.
    pub is_followed: bool,
}

/// The role that the shard has applied, and the restrictions of the newest metadata.
#[derive(Debug, Default)]
pub(super) struct RoleSources {
    pub(super) applied: PartitionRole,
    /// The last leader epoch in which the metadata named another leader, and that leader.
    other_leader: Option<(LeaderEpoch, BrokerId)>,
    is_out_of_sync: bool,
}

impl RoleSources {
    /// Applies an assignment that is on its way to the shard.
    pub(super) fn on_metadata(&mut self, broker: BrokerId, assignment: &Assignment) {
        if let Some(leader) = assignment.leader
            && leader != broker
        {
            self.other_leader = Some((assignment.leader_epoch, leader));
        }
        self.is_out_of_sync = !assignment.membership.in_sync.contains(&broker);
    }

    pub(super) fn effective_role(&self) -> PartitionRole {
        let applied = self.applied;
        match self.other_leader {
            Some((leader_epoch, leader)) if applied.is_leading && applied.leader_epoch < leader_epoch => {
                PartitionRole { leader: Some(leader), leader_epoch, ..PartitionRole::default() }
            }
            _ if self.is_out_of_sync && !applied.is_leading => {
                PartitionRole { is_readable: false, ..applied }
            }
            _ => applied,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: BrokerId = BrokerId(0);
    const OTHER: BrokerId = BrokerId(1);

    fn led_by(leader: BrokerId, epoch: u32) -> PartitionRole {
        PartitionRole {
            leader: Some(leader),
            leader_epoch: LeaderEpoch(epoch),
            is_leading: leader == OWN,
            is_readable: true,
            ..PartitionRole::default()
        }
    }

    #[test]
    fn leadership_ends_with_the_metadata_and_resumes_only_with_the_shard() {
        let mut sources = RoleSources { applied: led_by(OWN, 1), ..RoleSources::default() };
        sources.on_metadata(OWN, &Assignment::alone(OWN, LeaderEpoch(2)));
        assert_eq!(sources.effective_role(), led_by(OWN, 1), "no other broker has led");

        let deposed = PartitionRole { is_readable: false, ..led_by(OTHER, 3) };
        sources.on_metadata(OWN, &Assignment::alone(OTHER, LeaderEpoch(3)));
        assert_eq!(sources.effective_role(), deposed);
        sources.applied = led_by(OWN, 2);
        sources.on_metadata(OWN, &Assignment::alone(OWN, LeaderEpoch(4)));
        assert_eq!(sources.effective_role(), deposed, "the shard is still in an earlier leadership");

        sources.applied = led_by(OWN, 4);
        assert_eq!(sources.effective_role(), led_by(OWN, 4));
    }

    #[test]
    fn follower_serves_reads_only_while_the_metadata_has_it_in_sync() {
        let mut sources = RoleSources { applied: led_by(OTHER, 1), ..RoleSources::default() };
        let mut assignment = Assignment::alone(OTHER, LeaderEpoch(1));
        sources.on_metadata(OWN, &assignment);
        assert!(!sources.effective_role().is_readable);

        assignment.membership.in_sync.insert(OWN);
        sources.on_metadata(OWN, &assignment);
        assert_eq!(sources.effective_role(), led_by(OTHER, 1));
    }
}
