//! The run that finishes dead letters, for `group retry`, `replay --to-origin` and the console.
//!
//! ```text
//!   offset     0 1 2 3 4 │ 5 6 7        A run selects the letters 1 and 3. One transaction
//!   before     a B c D e │              - writes the retries of B and D,
//!   after      - - - - e │ a c ¶        - appends a and c again, which it has *passed over*,
//!                      ▲                - and commits the offset 4 for the group TOPIC@sent.
//! ```
//!
//! So progress is one offset, whatever the selection, and a run that is killed neither loses nor repeats a letter.
//!
//! [`selection`] finds the letters, and [`grants`] and [`readers`] say whether the run may start. Then [`run`] takes the letters through
//! `checks`, `walk`, `chunk` and `writer`, and counts the outcomes in a [`tally`].

mod checks;
mod chunk;
pub mod grants;
mod originals;
pub mod readers;
pub mod report;
pub mod run;
pub mod selection;
pub mod tally;
pub mod topic;
mod trust;
mod walk;
mod writer;

pub use originals::has_copy;

use crate::interface::Interface;

/// The action that a run applies to the letters that it selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Writes their retries to the retry topic of this group.
    RetryInOwnTopic(String),
    /// Writes their retries to their origins, where the Rust members of other groups skip them.
    RetryAtOrigin,
    /// Writes marked copies to their origins, for every group.
    SendToOrigin,
    /// Finishes them, and sends nothing.
    GiveUp,
}

/// The settings of a run.
#[derive(Debug, Clone, Default)]
pub struct RunOptions {
    /// The group of `group retry`, whose commands the messages then name.
    pub group: Option<String>,
    /// Only checks the letters.
    pub is_dry_run: bool,
    /// Whether retries may go to compacted and key-indexed origins.
    pub may_overwrite_keys: bool,
    /// Also sends the letters that no permission, original or group confirms.
    pub trusts_letters: bool,
    /// The interface whose flags or fields the advice names.
    pub interface: Interface,
}

/// Returns whether a topic can have this name. A letter's writer chooses the name of its origin.
fn is_topic_name(name: &str) -> bool {
    (1..=quire_protocol::limits::TOPIC_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
        && !matches!(name, "." | "..")
        && !quire_protocol::is_internal_topic(name)
}
