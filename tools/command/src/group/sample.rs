//! Groups for the tests of this crate and of the crates that display groups.

use std::time::Duration;

use quire_client::{
    BrokerId, GroupDescription, GroupMember, GroupProgress, GroupState, GroupSummary, MemberPartition,
    Offset, PartitionIndex, ProgressLog, Timestamp, TopicId, TopicPartition,
};

use super::explain::Snapshot;

/// A partition of the topic `flights`.
pub fn id(partition: u32) -> TopicPartition {
    TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(partition) }
}

/// A static member that reads `partitions`.
pub fn member(name: &str, partitions: &[u32]) -> GroupMember {
    let assigned: Vec<_> =
        partitions.iter().map(|index| MemberPartition { topic: "flights".into(), id: id(*index) }).collect();
    GroupMember {
        id: format!("{name}-0123456789"),
        instance_id: Some(name.into()),
        rack: None,
        client_name: "billing/1.0".into(),
        host: "10.0.0.11".into(),
        epoch: 7,
        topics: vec!["flights".into()],
        target: assigned.clone(),
        assigned,
        awaited: Vec::new(),
        revoking: Vec::new(),
        revoking_for: None,
        silent_for: Some(Duration::from_secs(1)),
        is_away: false,
        session_timeout: Duration::from_secs(45),
        rebalance_timeout: Duration::from_secs(60),
    }
}

/// A partition that ends at `end`, with offset `committed` committed `seconds` ago.
pub fn progress(
    partition: u32,
    end: u64,
    committed: u64,
    seconds: i64,
    member: Option<usize>,
) -> GroupProgress {
    GroupProgress {
        topic: "flights".into(),
        id: id(partition),
        member,
        committed: Some(Offset(committed)),
        committed_at: Some(Timestamp(1_000_000 - seconds * 1000)),
        log: Ok(ProgressLog {
            log_start: Offset(0),
            end: Offset(end),
            lag: end - committed,
            behind: None,
            retention_in: None,
            lost: 0,
        }),
    }
}

/// The group `billing`.
pub fn snapshot(members: Vec<GroupMember>, progress: Vec<GroupProgress>) -> Snapshot {
    let state = if members.is_empty() { GroupState::Empty } else { GroupState::Stable };
    let summary = GroupSummary {
        name: "billing".into(),
        state,
        generation: 7,
        members: members.len() as u32,
        topics: vec!["flights".into()],
    };
    let group = GroupDescription {
        summary,
        coordinator: BrokerId(2),
        assignor: "sticky".into(),
        protocol: "native".into(),
        members,
        offsets: Vec::new(),
        since: Some(Duration::from_secs(190)),
    };
    let (unassigned, removed) = (Vec::new(), Vec::new());
    Snapshot {
        losses: Vec::new(),
        unknown_starts: Default::default(),
        is_mirrored: false,
        dead_letter_problem: None,
        outstanding_letters: Vec::new(),
        has_unstarted_retries: false,
        group,
        unassigned,
        offsets_retention: None,
        member_details: Default::default(),
        removed,
        rewound: Vec::new(),
        pending: Vec::new(),
        share: None,
        pause: None,
        pending_change: None,
        transactions: Vec::new(),
        left: Vec::new(),
        progress,
        at: Timestamp(1_000_000),
    }
}
