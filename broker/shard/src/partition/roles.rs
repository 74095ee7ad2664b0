//! Chooses this broker's role in a partition, whenever the metadata or the archive changes.

use std::sync::Arc;

use quire_engine::controller::image::mirrors::Truncation;
use quire_engine::replication::ArchiveCheck;
use quire_host::clock::Now;
use quire_protocol::topic_config::TopicConfig;
use quire_protocol::{ErrorCode, LeaderEpoch};

use super::{Partition, Role};
use crate::assignment::Assignment;
use crate::error::RequestError;
use crate::event::refill::{RefillData, RefillRequest};
use crate::follower::FollowerRole;
use crate::handle::{PartitionRole, not_leader_error};
use crate::leader::resuming::ResumingRole;
use crate::leader::{LeaderRole, PendingReplies};

impl Partition {
    /// Applies a change of the metadata.
    pub(crate) fn configure(&mut self, now: Now, assignment: Arc<Assignment>, config: Arc<TopicConfig>) {
        let has_new_archive = self.core.archive != assignment.archive;
        self.core.configure(now, &assignment, config);
        self.repair.on_replicas_changed(now);
        self.is_role_pending |= self.core.resume_if_epoch_reached(&assignment);
        if assignment.leader_epoch < self.assignment.leader_epoch {
            return;
        }
        let is_new_role = assignment.leader_epoch > self.assignment.leader_epoch
            || assignment.leader != self.assignment.leader
            || assignment.broker_epoch != self.assignment.broker_epoch;
        self.core.on_metadata(&assignment);
        self.assignment = assignment;
        self.is_role_pending |= is_new_role;
        if has_new_archive {
            self.on_archive_changed(now);
        }
        if self.is_role_pending {
            self.apply_role(now);
            return;
        }
        match &mut self.role {
            Role::Leading(leading) => leading.configure(&mut self.core, now, &self.assignment),
            Role::Following(following) => following.configure(&mut self.core, now, &self.assignment),
            Role::Resuming(_) | Role::Idle => {}
        }
    }

    /// Applies a new head or policy. A leader checks again, because an adopted head can be ahead of its log.
    pub(super) fn on_archive_changed(&mut self, now: Now) {
        match &mut self.role {
            _ if self.is_role_pending => {}
            Role::Leading(leading) if self.core.check_archive() != ArchiveCheck::Continues => {
                leading.drop_followers(&mut self.core);
                self.is_role_pending = true;
            }
            Role::Leading(_) => {
                self.core.continue_archived_chain();
                self.core.delete_archived(now);
            }
            Role::Following(following) => following.follow_log_start(&mut self.core),
            Role::Resuming(_) => self.is_role_pending = true,
            Role::Idle => {}
        }
    }

    /// Starts the assigned role, unless the log is still being truncated for the previous one.
    pub(super) fn apply_role(&mut self, now: Now) {
        match &self.role {
            Role::Following(following) if following.is_truncating() => return,
            Role::Resuming(_) if self.core.log.is_truncating() => return,
            Role::Idle if self.is_going_back && self.core.log.is_truncating() => return,
            _ => {}
        }
        self.has_new_role = true;
        let assignment = Arc::clone(&self.assignment);
        let truncation = self.core.due_truncation(&assignment);
        if truncation.is_some_and(|truncation| self.go_back(truncation)) {
            return;
        }
        self.is_role_pending = false;
        let dropped_in =
            assignment.unclean_epoch.max(assignment.truncation.as_ref().map(|it| it.leader_epoch));
        if dropped_in > Some(self.core.role_epoch) {
            self.core.health.on_committed_records_dropped();
        }
        self.core.role_epoch = assignment.leader_epoch;
        self.core.on_metadata(&assignment);
        let is_elected = assignment.leader == Some(self.core.broker);
        if is_elected {
            self.core.on_elected(&assignment);
        }
        let mut leads = is_elected && self.core.may_lead(&assignment) && truncation.is_none();
        if leads && self.core.is_rolled_back(&assignment) {
            tracing::warn!(
                partition = %self.core.shared, end = %self.core.log.end_offset(), archive_end = %self.core.archive_end(),
                "the elected replica lacks archived records: it is reported as suspect, and does not lead"
            );
            leads = false;
        }
        if leads && !self.core.log.awaits_repair() && self.core.check_archive() != ArchiveCheck::Continues {
            return self.resume_archive();
        }
        let pending = self.end_role(leads);
        self.role = match assignment.leader {
            _ if self.awaits_salvage() => {
                self.core.log.cancel_compaction();
                Role::Idle
            }
            _ if self.core.log.awaits_repair() => Role::Idle,
            Some(_) if leads => self.become_leader(now, &assignment, pending),
            Some(leader) if leader != self.core.broker && self.core.may_follow(&assignment) => {
                if assignment.is_counted && self.core.health.is_incomplete() {
                    self.core.report_suspect();
                }
                let following = FollowerRole::start(&mut self.core, leader, &assignment);
                Role::Following(Box::new(following))
            }
            // An elected replica that cannot lead reports itself, so that another is elected. One with
            // outdated metadata just waits.
            Some(leader) if leader == self.core.broker && !self.core.health.is_metadata_behind() => {
                self.core.report_suspect();
                Role::Idle
            }
            Some(_) | None => Role::Idle,
        };
        self.publish_role();
    }

    /// Ends the role and starts the truncation, unless the log cannot make it. The replica then does not lead, and refetches its log.
    pub(super) fn go_back(&mut self, truncation: &Truncation) -> bool {
        self.end_role(false);
        let may_try = self.refused_truncation != Some(self.assignment.leader_epoch) && !self.awaits_salvage();
        self.is_going_back = may_try && self.core.start_truncation(truncation);
        if self.is_going_back {
            self.is_role_pending = true;
            self.publish_role();
        } else {
            tracing::warn!(
                partition = %self.core.shared, to = %truncation.offsets.start,
                "the log cannot drop the records that the mirror has given up: this replica does not lead until it is fetched again"
            );
        }
        self.is_going_back
    }

    /// Starts to bring the log to the head's end. A download of the same head continues across leader epochs.
    pub(super) fn resume_archive(&mut self) {
        let head = Arc::clone(self.core.archive_head().expect("only a head fails the check"));
        if !matches!(&self.role, Role::Resuming(resuming) if resuming.head == head) {
            self.end_role(false);
            self.role = Role::Resuming(Box::new(ResumingRole::start(&mut self.core, head)));
        }
        self.publish_role();
    }

    pub(crate) fn on_refilled(&mut self, now: Now, request: &RefillRequest, data: Option<RefillData>) {
        if let Role::Resuming(resuming) = &mut self.role {
            resuming.on_refilled(now, request, data);
        }
    }

    pub(super) fn become_leader(
        &mut self,
        now: Now,
        assignment: &Assignment,
        pending: PendingReplies,
    ) -> Role {
        self.core.continue_archived_chain();
        let mut leading = LeaderRole::start(&mut self.core, now, assignment, pending);
        // An announcement can overtake the metadata that make this broker the leader.
        if let Some(announced_at) = self.handover_announced_at {
            leading.begin_handover(announced_at);
        }
        if let Some((epoch, announced_at)) = self.ending_epoch {
            leading.hold_batches(epoch, announced_at);
        }
        #[cfg(feature = "mutants")]
        if let Some(earlier) = &self.earlier {
            leading.keep_progress_of(earlier);
        }
        self.core.delete_archived(now);
        Role::Leading(Box::new(leading))
    }

    /// Ends the role. If this broker leads again, returns the pending replies for the next leader epoch. They
    /// stay valid, because a log is truncated only under another leader.
    pub(super) fn end_role(&mut self, leads_next: bool) -> PendingReplies {
        self.is_going_back = false;
        match std::mem::replace(&mut self.role, Role::Idle) {
            Role::Leading(leading) => {
                #[cfg(feature = "mutants")]
                if leading.keeps_stale_progress() {
                    self.earlier = Some(leading.state_machine().clone());
                }
                if leads_next && leading.has_same_broker_epoch(&self.assignment) {
                    return leading.end_for_reelection(&mut self.core, self.assignment.leader_epoch);
                }
                leading.end(&mut self.core, &not_leader_error(self.assignment.leader), &leadership_lost());
            }
            Role::Following(following) => following.end(&mut self.core),
            Role::Resuming(_) | Role::Idle => {}
        }
        PendingReplies::default()
    }

    pub(crate) fn end_current_role(&mut self) {
        self.end_role(false);
    }

    pub(super) fn publish_role(&mut self) {
        let role = match &self.role {
            Role::Leading(leading) => leading.role(&self.assignment),
            Role::Following(_) | Role::Resuming(_) | Role::Idle => PartitionRole {
                leader: self.assignment.leader.filter(|leader| *leader != self.core.broker),
                leader_epoch: self.assignment.leader_epoch,
                is_leading: false,
                is_settled: false,
                is_readable: matches!(self.role, Role::Following(_))
                    && self.core.log.end_offset() >= self.core.archive_end()
                    && self.assignment.membership.in_sync.contains(&self.core.broker),
                has_enough_replicas: false,
                is_followed: false,
            },
        };
        if self.published_role.replace(role) != Some(role) {
            self.core.shared.publish_role(role);
        }
    }
}

/// Returns why writes are rejected if the log has a later leader epoch than the metadata. After a crash the
/// local metadata may lag briefly, until the quorum reports its commit index.
pub(super) fn stale_metadata_reason(led: LeaderEpoch, logged: LeaderEpoch) -> Option<String> {
    (led < logged).then(|| {
        format!(
            "it was written in leader epoch {logged}, but the metadata has only {led}: it waits until the metadata here \
             has caught up; if it does not, the metadata directory is older than the log: restore a newer one"
        )
    })
}

/// Returns the error for batches that this broker appended but did not commit.
pub(super) fn leadership_lost() -> RequestError {
    RequestError::new(
        ErrorCode::LeadershipLost,
        "the broker stopped leading the partition before the batch was committed",
    )
}
