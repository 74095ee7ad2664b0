//! A shard's side of replication: tracks each follower's leader and slot, and fills the streams' mailboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_host::clock::Now;
use quire_protocol::replicate::{Follow, FollowerMessage, LeaderMessage};
use quire_protocol::{BrokerId, ErrorCode, LeaderEpoch, TopicPartition, limits};
use rustc_hash::FxHashMap;

use crate::event::{Event, FetchedFrames, Outgoing};
use crate::follower::credit::{CreditPool, CreditWindow};
use crate::link::Uplink;
use crate::partition::Partition;
use crate::replica::outbound::Outbound;
use crate::shard::slots::Slot;
use crate::shard::{Shard, touch};

#[derive(Debug)]
pub(crate) struct FollowedLeaders {
    leaders: BTreeMap<BrokerId, FollowedLeader>,
    /// The following partitions, by the slot of their latest request.
    slots: FxHashMap<u32, TopicPartition>,
    /// The reverse of `slots`, because a partition forgets its slot when it is rejected or disconnected.
    last_slots: BTreeMap<TopicPartition, u32>,
    next_slot: u32,
    pub(crate) credit_pool: Arc<CreditPool>,
    outgoing: Vec<Outgoing>,
}

#[derive(Debug)]
struct FollowedLeader {
    uplink: Arc<Uplink>,
    is_up: bool,
    partitions: BTreeSet<TopicPartition>,
}

impl FollowedLeaders {
    pub(super) fn new() -> FollowedLeaders {
        FollowedLeaders {
            leaders: BTreeMap::new(),
            slots: FxHashMap::default(),
            last_slots: BTreeMap::new(),
            next_slot: 0,
            credit_pool: CreditPool::new(limits::REPLICA_MEMORY_BYTES),
            outgoing: Vec::new(),
        }
    }

    fn leader_of(&self, id: TopicPartition) -> Option<BrokerId> {
        let mut leaders = self.leaders.iter();
        leaders.find(|(_, followed)| followed.partitions.contains(&id)).map(|(leader, _)| *leader)
    }

    fn remove_partition(&mut self, leader: BrokerId, id: TopicPartition) {
        if let Some(followed) = self.leaders.get_mut(&leader) {
            followed.partitions.remove(&id);
            followed.uplink.set_wanted(!followed.partitions.is_empty());
        }
    }

    /// Reports to the controller that the local replica may lack committed records.
    pub(super) fn report_suspect(&mut self, id: TopicPartition, found_in: LeaderEpoch) {
        self.outgoing.push(Outgoing::ReportSuspect { partition: id, found_in });
    }

    /// Adds a partition to those that follow `leader`. Returns whether the leader is reachable.
    fn add_partition(&mut self, leader: BrokerId, id: TopicPartition) -> bool {
        let outgoing = &mut self.outgoing;
        let followed = self.leaders.entry(leader).or_insert_with(|| {
            let uplink = Arc::new(Uplink::new(leader));
            outgoing.push(Outgoing::Connect(Arc::clone(&uplink)));
            FollowedLeader { uplink, is_up: false, partitions: BTreeSet::new() }
        });
        followed.partitions.insert(id);
        followed.uplink.set_wanted(true);
        followed.is_up
    }

    /// Allocates the slot for a follow request, replacing the partition's earlier one.
    fn allocate_slot(&mut self, id: TopicPartition) -> u32 {
        self.release_slot(id);
        let slot = self.next_slot;
        self.next_slot = self.next_slot.wrapping_add(1);
        self.slots.insert(slot, id);
        self.last_slots.insert(id, slot);
        slot
    }

    fn release_slot(&mut self, id: TopicPartition) {
        if let Some(slot) = self.last_slots.remove(&id) {
            self.slots.remove(&slot);
        }
    }

    /// A removed broker never leads again.
    pub(super) fn forget_leader(&mut self, leader: BrokerId) {
        if self.leaders.remove(&leader).is_some() {
            self.outgoing.push(Outgoing::Disconnect(leader));
        }
    }

    fn send(&self, leader: BrokerId, message: FollowerMessage) {
        if let Some(followed) = self.leaders.get(&leader).filter(|followed| followed.is_up) {
            followed.uplink.send(message);
        }
    }

    /// Passes on a partition's requests, and its progress.
    pub(super) fn send_outbound(&mut self, id: TopicPartition, partition: &mut Partition) {
        for outbound in partition.take_outbound() {
            match outbound {
                Outbound::Follow { leader, leader_epoch, broker_epoch, last_epoch, end, offer } => {
                    let slot = self.allocate_slot(id);
                    let window = CreditWindow::new(Arc::clone(&self.credit_pool));
                    let credit = partition.on_follow_request(slot, window);
                    let follow = Follow {
                        slot,
                        partition: id,
                        leader_epoch,
                        broker_epoch,
                        last_epoch,
                        end,
                        credit,
                        offer,
                    };
                    self.send(leader, FollowerMessage::Follow(follow));
                }
                Outbound::Unfollow { leader, slot } => {
                    self.slots.remove(&slot);
                    self.send(leader, FollowerMessage::Unfollow { slot });
                }
                Outbound::Compacted { leader, slot, end } => {
                    self.send(leader, FollowerMessage::Compacted { slot, end });
                }
                Outbound::FetchFrames { source, offsets } => {
                    self.outgoing.push(Outgoing::FetchFrames { partition: id, source, offsets });
                }
                Outbound::Refill(request) => self.outgoing.push(Outgoing::Refill(request)),
                Outbound::Propose(proposal) => {
                    self.outgoing.push(Outgoing::Propose { partition: id, proposal });
                }
                Outbound::ReportSuspect { found_in } => self.report_suspect(id, found_in),
                Outbound::ReportDrop { leader_epoch } => {
                    self.outgoing.push(Outgoing::ReportDrop { partition: id, leader_epoch });
                }
                Outbound::ReportSuspectLeader { leader, leader_epoch } => {
                    self.outgoing.push(Outgoing::ReportSuspectLeader { partition: id, leader, leader_epoch });
                }
            }
        }
        if let (Some(leader), Some(progress)) = (partition.followed_leader(), partition.take_progress())
            && let Some(followed) = self.leaders.get(&leader)
        {
            followed.uplink.queue_progress(progress);
        }
    }

    pub(super) fn flush_progress(&self) {
        self.leaders.values().for_each(|followed| followed.uplink.flush());
    }
}

impl Shard {
    /// Takes the shard's requests to other brokers and to the controller, in order.
    pub fn take_outgoing(&mut self) -> Vec<Outgoing> {
        std::mem::take(&mut self.replication.outgoing)
    }

    pub(super) fn on_replication_event(&mut self, now: Now, event: Event) {
        match event {
            Event::Follow { link, follow } => {
                let id = follow.partition;
                match self.slots.open_mut(id) {
                    Some(partition) => partition.on_follow(now, &link, &follow),
                    // The log may still be opening.
                    None => link.refuse(&follow, ErrorCode::Unavailable),
                }
                self.mark_dirty(id);
            }
            Event::Unfollow { link, partition, slot } => {
                if let Some(open) = self.slots.open_mut(partition) {
                    open.on_unfollow(&link, slot);
                }
            }
            Event::Progress { link, entries } => {
                for progress in entries {
                    let id = progress.partition;
                    if let Some(partition) = self.slots.open_mut(id)
                        && partition.on_progress(now, &link, progress)
                    {
                        touch(&mut self.touched, id, partition);
                    }
                }
            }
            Event::Compacted { link, partition: id, slot, end } => {
                if let Some(partition) = self.slots.open_mut(id) {
                    partition.on_follower_compacted(&link, slot, end);
                    self.mark_dirty(id);
                }
            }
            Event::LinkUp { leader } => self.on_link_change(now, leader, true),
            Event::LinkDown { leader } => self.on_link_change(now, leader, false),
            Event::FromLeader { leader, message, frames } => {
                self.on_leader_message(now, leader, message, frames)
            }
            Event::ProposalAnswered { partition: id, leader_epoch, number, outcome } => {
                if let Some(partition) = self.slots.open_mut(id) {
                    partition.on_isr_change_result(now, leader_epoch, number, outcome);
                    self.mark_dirty(id);
                }
            }
            Event::DropReported { partition: id, leader_epoch } => {
                if let Some(partition) = self.slots.open_mut(id) {
                    partition.on_drop_reported(now, leader_epoch);
                    self.mark_dirty(id);
                }
            }
            Event::RepairResponse { partition: id, source, from, response } => {
                if let Some(partition) = self.slots.open_mut(id) {
                    partition.on_repair_response((source, from), response);
                    self.mark_dirty(id);
                }
            }
            Event::Refilled(request, data) => {
                if let Some(partition) = self.slots.open_mut(request.partition) {
                    partition.on_refilled(now, &request, data);
                    self.mark_dirty(request.partition);
                }
            }
            other => unreachable!("{other:?} is not about another broker"),
        }
    }

    fn on_link_change(&mut self, now: Now, leader: BrokerId, is_up: bool) {
        let Some(followed) = self.replication.leaders.get_mut(&leader) else { return };
        followed.is_up = is_up;
        followed.uplink.clear();
        for id in followed.partitions.clone() {
            if let Some(partition) = self.slots.open_mut(id) {
                partition.on_link_change(now, is_up);
                self.mark_dirty(id);
            }
        }
    }

    fn on_leader_message(
        &mut self,
        now: Now,
        leader: BrokerId,
        message: LeaderMessage,
        frames: FetchedFrames,
    ) {
        let Some(id) = self.replication.slots.get(&message.slot()).copied() else { return };
        let Some(partition) = self.slots.open_mut(id) else { return };
        if partition.followed_leader() == Some(leader) && partition.on_leader_message(now, message, frames) {
            touch(&mut self.touched, id, partition);
        }
    }

    /// Updates which leader a partition follows, if its role changed.
    pub(super) fn update_leader_link(&mut self, now: Now, id: TopicPartition) {
        let Some(partition) = self.slots.open_mut(id) else { return };
        if !partition.take_role_change() {
            return;
        }
        let leader = partition.followed_leader();
        self.send_outbound(id);
        if let Some(earlier) = self.replication.leader_of(id).filter(|earlier| Some(*earlier) != leader) {
            self.replication.remove_partition(earlier, id);
        }
        let Some(leader) = leader else { return };
        if self.replication.add_partition(leader, id)
            && let Some(partition) = self.slots.open_mut(id)
        {
            partition.on_link_change(now, true);
        }
    }

    pub(super) fn detach_from_leader(&mut self, id: TopicPartition) {
        self.send_outbound(id);
        self.replication.release_slot(id);
        if let Some(leader) = self.replication.leader_of(id) {
            self.replication.remove_partition(leader, id);
        }
    }

    pub(super) fn send_outbound(&mut self, id: TopicPartition) {
        if let Some(Slot::Open { partition, .. }) = self.slots.get_mut(&id) {
            self.replication.send_outbound(id, partition);
        }
    }
}
