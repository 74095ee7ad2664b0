//! Explains why members block a group's reset or deletion. Departed static ones count until their timeout.

use std::time::Duration;

use crate::failure::Failure;
use crate::output::{self, counted};
use crate::time;
use quire_client::{GroupDescription, GroupMember};

use super::explain::member_name;

/// Returns the time until a departed member's session expires.
pub fn session_remaining(member: &GroupMember) -> Duration {
    member.session_timeout.saturating_sub(member.silent_for.unwrap_or_default())
}

/// Returns the error for a non-empty group. `then` names the rejected action, such as "reset it".
pub fn not_empty_failure(group: &GroupDescription, then: &str) -> Failure {
    let name = output::one_line(&group.summary.name);
    let (away, present): (Vec<_>, Vec<_>) = group.members.iter().partition(|member| member.is_away);
    let mut failure = Failure::failed(format!(
        "group \"{name}\" has {}; its offsets are theirs",
        counted(group.members.len() as u64, "member")
    ));
    if !present.is_empty() {
        failure = failure.hint(format!("stop its consumers first, then {then}"));
    }
    for member in &away {
        failure = failure.hint(format!(
            "static member {} left, and its partitions are kept for it for another {}",
            member_name(member),
            time::format_elapsed(session_remaining(member))
        ));
    }
    match away.iter().map(|member| session_remaining(member)).max() {
        Some(left) if present.is_empty() => {
            failure.hint(format!("wait {}, then {then}", time::format_elapsed(left)))
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::group::sample;

    fn member(instance: &str, is_away: bool) -> GroupMember {
        GroupMember { silent_for: Some(Duration::from_secs(3)), is_away, ..sample::member(instance, &[]) }
    }

    fn group(members: Vec<GroupMember>) -> GroupDescription {
        sample::snapshot(members, Vec::new()).group
    }

    #[test]
    fn error_shows_remaining_session_of_departed_member() {
        let failure = not_empty_failure(&group(vec![member("k", true)]), "reset it");
        assert_eq!(
            failure.to_string(),
            "error: group \"billing\" has 1 member; its offsets are theirs\n  \
             static member k left, and its partitions are kept for it for another 42.0 s\n  \
             wait 42.0 s, then reset it"
        );
    }

    #[test]
    fn error_suggests_stopping_live_members() {
        let failure = not_empty_failure(&group(vec![member("k", true), member("l", false)]), "delete it");
        let message = failure.to_string();
        assert!(
            message.contains("has 2 members") && message.contains("stop its consumers first, then delete it")
        );
        assert!(message.contains("static member k left") && !message.contains("\n  wait"), "{message}");
    }
}
