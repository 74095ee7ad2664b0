//! Replication of one partition: tracks each replica's progress and decides what is committed.
//!
//! ```text
//!   leader                                                  follower
//!   Follow ◄──────── leader epoch, last epoch, end ──────── start, link up
//!   Diverging ─────── epoch, end ─────────────────────────► truncate, follow again
//!   Accepted ──────── from, high watermark, log start ────► append what comes
//!   Progress ◄─────── log end, durable end ──────────────── after each flush
//! ```
//! `leader` and `follower` are the state machines, `message` lists their inputs and `action` their outputs. `membership` is the partition's
//! metadata, `epochs` compares two logs, `progress` derives the high watermark, and `in_sync` measures lag. `health` is the state machine
//! that decides whether a replica is suspect and whether it accepts writes, and `repair` chooses the replicas that fill its holes.
//! `joining` decides whether a log may continue with a compacted leader's frames, and `substitution` whether such frames may fill a hole.
//! `archive` decides whether a log continues the archive, and how much of it may be deleted.

pub mod action;
pub mod archive;
pub mod epochs;
pub mod follower;
mod followers;
pub mod health;
mod in_sync;
pub mod joining;
pub mod leader;
mod log_start;
pub mod membership;
pub mod message;
pub mod progress;
pub mod repair;
pub mod substitution;

pub use action::{
    FollowRejection, FollowResponse, FollowerAction, Handover, IsrProposal, LeaderAction, ResignReason,
};
pub use archive::{ArchiveAssignment, ArchiveCheck, LogAtHead};
pub use epochs::{EpochEnd, FollowRequest};
pub use follower::{Follower, FollowerStart};
pub use health::{Completeness, ElectionKind, Health, WriteStatus};
pub use joining::{CopyOrigin, Join};
pub use leader::{Leader, LeaderStart};
pub use membership::{Membership, Replica};
pub use message::{FollowerInput, LeaderInput, ProposalOutcome};
pub use progress::Progress;
pub use repair::{DamageRate, HoleRepair, RemainingDamage, RepairAction, RoundEnd, SourceResponse};
pub use substitution::Substitution;
