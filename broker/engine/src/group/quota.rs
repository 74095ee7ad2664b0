//! Per-user quotas for the groups in one partition of the internal topic.
//!
//! A group counts against its owner, the user that created it. All users have the same limits on groups and
//! bytes. A request beyond them evicts that user's unused groups, never another's, or is rejected.
//!
//! All users together may use two full quotas. Beyond that only small users may grow, into a reserve of one
//! more. Ownerless groups, from older releases and from mirrors, fit into one quota and count against no user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::{Timestamp, limits};

use super::error::Result;
use super::records::{GroupRecord, Record};
use super::state::Group;
use super::{CoordinatorError, GroupUpdate, Groups};

/// The placeholder owner of groups without one.
const NO_OWNER: &str = "";

static NO_USAGE: UserQuotaUsage =
    UserQuotaUsage { groups: 0, bytes: 0, unused: BTreeSet::new(), unused_bytes: 0 };

/// A group that was evicted because its owner exceeded its quota.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictedGroup {
    /// The group id.
    pub group: Arc<str>,
    /// The user that owned the group.
    pub owner: Arc<str>,
    /// When the group was last used.
    pub unused_since: Timestamp,
    /// How many committed offsets the group had.
    pub offsets: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Quotas {
    users: BTreeMap<Arc<str>, UserQuotaUsage>,
    bytes: usize,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct UserQuotaUsage {
    groups: usize,
    bytes: usize,
    /// Groups without members, each with the time of its last use.
    unused: BTreeSet<(Timestamp, Arc<str>)>,
    unused_bytes: usize,
}

impl Quotas {
    /// Adds a group's usage, after a change.
    pub(super) fn add(&mut self, id: &Arc<str>, group: &Group) {
        if group.has_no_records() {
            return;
        }
        let usage = self.users.entry(group.owner().cloned().unwrap_or_default()).or_default();
        usage.groups += 1;
        usage.bytes += group.bytes;
        self.bytes += group.bytes;
        if let Some(since) = group.unused_since() {
            usage.unused.insert((since, id.clone()));
            usage.unused_bytes += group.bytes;
        }
    }

    /// Subtracts a group's usage, before a change.
    pub(super) fn remove(&mut self, id: &Arc<str>, group: &Group) {
        if group.has_no_records() {
            return;
        }
        let owner = owner_name(group);
        let usage = self.users.get_mut(owner).expect("every group is counted");
        usage.groups -= 1;
        usage.bytes -= group.bytes;
        self.bytes -= group.bytes;
        if let Some(since) = group.unused_since() {
            usage.unused.remove(&(since, id.clone()));
            usage.unused_bytes -= group.bytes;
        }
        if usage.groups == 0 {
            self.users.remove(owner);
        }
    }

    fn user_usage(&self, user: &str) -> &UserQuotaUsage {
        self.users.get(user).unwrap_or(&NO_USAGE)
    }
}

impl Groups {
    /// Makes this principal the owner of a group that has none.
    pub(super) fn claim_ownership(
        &mut self,
        now: Timestamp,
        group: &Arc<str>,
        principal: &Arc<str>,
    ) -> Vec<Record> {
        let mut change = GroupUpdate::of(self, group, now);
        let unowned = change.state().record.as_ref().filter(|record| record.owner.is_none());
        if let Some(record) = unowned.filter(|_| **principal != *NO_OWNER) {
            let value = Some(GroupRecord { owner: Some(principal.clone()), ..record.clone() });
            change.add(Record::Group { group: group.clone(), value });
        }
        change.finish()
    }

    /// Evicts the principal's least recently used group if the principal exceeds its quota. Never evicts a
    /// group with members, or the group `used`.
    pub(super) fn evict_if_over_quota(
        &mut self,
        now: Timestamp,
        used: &Arc<str>,
        principal: &Arc<str>,
    ) -> Option<(EvictedGroup, Vec<Record>)> {
        let usage = self.quotas.user_usage(principal);
        if usage.groups <= limits::GROUPS_MAX && usage.bytes <= self.settings.bytes_max {
            return None;
        }
        let (unused_since, group) = usage.unused.iter().find(|(_, group)| group != used)?.clone();
        let offsets = self.groups[&group].offsets.len();
        let records = self.remove_empty_group(now, &group);
        Some((EvictedGroup { group, owner: principal.clone(), unused_since, offsets }, records))
    }

    /// Checks that this principal may add `more` bytes to a group. Adding none always passes.
    pub(super) fn check_quota(&self, group: &str, principal: &str, more: usize) -> Result<()> {
        if more == 0 {
            return Ok(());
        }
        let group = self.groups.get(group);
        let owner = group.and_then(Group::owner).map_or(principal, |owner| owner);
        let (usage, max) = (self.quotas.user_usage(owner), self.settings.bytes_max);
        let (more, removable) = match group {
            // The request makes the principal the group's owner.
            Some(group) if owner_name(group) != owner => (more + group.bytes, usage.unused_bytes),
            Some(_) if owner != principal => (more, 0),
            Some(group) if group.unused_since().is_some() => (more, usage.unused_bytes - group.bytes),
            _ => (more, usage.unused_bytes),
        };
        let given = (usage.bytes - removable).saturating_add(more);
        if given > max {
            let what = "bytes of one user's groups on one partition of the internal topic";
            return Err(CoordinatorError::TooMany { what, given, max });
        }
        let what = "bytes of all users' groups on one partition of the internal topic";
        let owned_bytes = self.quotas.bytes - self.quotas.user_usage(NO_OWNER).bytes;
        check_total_limit(what, owned_bytes, usage.bytes, more, max)
    }

    /// Checks that this principal may create a group, if necessary by evicting an unused one.
    pub(super) fn check_can_create_group(&self, principal: &str) -> Result<()> {
        let (usage, max) = (self.quotas.user_usage(principal), limits::GROUPS_MAX);
        if usage.groups >= max && usage.unused.is_empty() {
            return Err(CoordinatorError::TooMany {
                what: "groups of one user",
                given: usage.groups + 1,
                max,
            });
        }
        let all = self.groups.len() - self.quotas.user_usage(NO_OWNER).groups;
        check_total_limit("groups of all users", all, usage.groups, 1, max)
    }

    /// Returns whether a mirror may add `more` bytes to a group, which need not exist. A mirror evicts no group.
    pub(super) fn copy_fits_quota(&self, id: &str, more: usize) -> bool {
        let group = self.groups.get(id);
        let owner = group.map_or(NO_OWNER, owner_name);
        let usage = self.quotas.user_usage(owner);
        (group.is_some() || usage.groups < limits::GROUPS_MAX)
            && (more == 0 || usage.bytes + more <= self.settings.bytes_max)
            && (owner == NO_OWNER || self.check_quota(id, owner, more).is_ok())
    }

    /// Returns whether the offsets of added partitions fit without an eviction. A group with members may
    /// exceed the quota by as much as its owner's next request can evict.
    pub(super) fn additions_fit_quota(&self, id: &str, more: usize) -> bool {
        let Some(group) = self.groups.get(id) else { return false };
        let owner = owner_name(group);
        let fits =
            group.member_count() > 0 || self.quotas.user_usage(owner).bytes + more <= self.settings.bytes_max;
        fits && self.check_quota(id, owner, more).is_ok()
    }
}

fn owner_name(group: &Group) -> &str {
    group.owner().map_or(NO_OWNER, |owner| owner)
}

/// Checks the limit for all users together. They use `all`; the requesting user has `own` and needs `more`.
fn check_total_limit(what: &'static str, all: usize, own: usize, more: usize, user_max: usize) -> Result<()> {
    // Beyond its quota a user's groups evict each other, so the total does not grow.
    let after = (own + more).min(user_max);
    let is_small = after <= user_max / limits::GROUP_SMALL_USER_DIVISOR;
    let max = user_max.saturating_mul(limits::GROUP_SHARED_USER_QUOTAS + usize::from(is_small));
    let given = all + after.saturating_sub(own);
    if after > own && given > max {
        return Err(CoordinatorError::TooMany { what, given, max });
    }
    Ok(())
}
