//! The coordinator's part for classic members: some of their requests are answered by later events.

use std::slice;
use std::sync::Arc;

use super::{Action, Coordinator, Notice, Now, Waiting};
use crate::Time;
use crate::group::classic::Outcome;
use crate::group::description::GroupDescription;
use crate::group::{GroupRefusal, Response};
use crate::mutant::{self, Mutant};

impl Coordinator {
    /// Stores what was decided. Answers wait for that. `principal` is that of a request that can make the group larger.
    pub(super) fn take_outcome(
        &mut self,
        now: Now,
        group: &Arc<str>,
        principal: Option<&Arc<str>>,
        outcome: Outcome,
        actions: &mut Vec<Action>,
    ) {
        let Outcome { records, answers, removed } = outcome;
        // Each by itself, since all assignments of a group may be more than one append takes.
        for record in &records {
            self.decided(now, slice::from_ref(record));
        }
        if let Some(principal) = principal.filter(|_| !records.is_empty()) {
            self.make_room(now, group, principal, actions);
        }
        for (id, result) in answers {
            let result = result.map(Response::Classic);
            if mutant::is_on(Mutant::AnswerWhenCommitted) {
                actions.push(Action::Answer { id, result });
                continue;
            }
            let after = self.next().serial;
            self.waiting.push_back(Waiting { id, after, has_changed: !records.is_empty(), result });
        }
        let removed = removed.into_iter().map(|(member, why)| (group.clone(), member, why));
        actions.extend(
            removed.map(|(group, member, why)| Action::Notice(Notice::Removed { group, member, why })),
        );
    }

    /// Every classic member gets a whole session, and groups without an assignment rejoin.
    pub(super) fn resume_classic(&mut self, now: Now, actions: &mut Vec<Action>) {
        let is_classic =
            |id: &&Arc<str>| self.groups.group(id).is_some_and(|group| group.classic_protocol().is_some());
        let ids: Vec<Arc<str>> = self.groups.ids().filter(is_classic).cloned().collect();
        for group in ids {
            let outcome = self.rounds.resume(&mut self.groups, now, &group);
            self.take_outcome(now, &group, None, outcome, actions);
        }
    }

    pub(super) fn expire_classic(&mut self, now: Now, actions: &mut Vec<Action>) {
        while let Some((group, outcome)) = self.rounds.expire(&mut self.groups, now) {
            self.take_outcome(now, &group, None, outcome, actions);
        }
    }

    /// Nothing will answer these requests any more.
    pub(super) fn refuse_parked(&mut self, refusal: &GroupRefusal, actions: &mut Vec<Action>) {
        let answer = |id| Action::Answer { id, result: Err(refusal.clone()) };
        actions.extend(self.rounds.clear().into_iter().map(answer));
    }

    pub(super) fn describe_classic_times(&self, now: Time, description: &mut GroupDescription) {
        let group = &description.summary.group;
        let is_rebalancing = description.summary.state == crate::group::description::GroupState::Rebalancing;
        let since = self.rounds.since(group).filter(|_| is_rebalancing);
        description.rebalancing_for = description.rebalancing_for.or(since.map(|since| now.since(since)));
        for member in description.members.iter_mut().filter(|member| member.classic.is_some()) {
            member.silent_for = self.rounds.heard(now, group, &member.member).map(|heard| now.since(heard));
        }
    }
}
