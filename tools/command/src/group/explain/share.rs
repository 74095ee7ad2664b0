//! The records, members and dead letters that hold a share group back.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_client::{GroupMember, GroupProgress, Offset, ShareGroupReport, ShareProgress};
use quire_protocol::command;

use super::{
    COMMIT_AGE_MAX, Finding, RECENT_EVENT_WINDOW, Severity, Snapshot, add_finding, format_partitions,
    group_name, is_heartbeat_overdue, member_label, rewind_command, short_member_id, time_since_commit,
    waits_for_transaction,
};
use crate::output::{advise, counted, one_line, shell_option, thousands};
use crate::time::{format_duration, format_elapsed};

/// A busy partition is often at its lock limit for a moment, so younger locks are not reported.
const LOCK_AGE_MIN: Duration = Duration::from_secs(1);

/// Describes the settings that decide what happens to a record.
pub fn share_settings(share: &ShareGroupReport) -> [String; 4] {
    [
        format!("locks last {}", format_duration(share.lock_duration)),
        format!("lock limit {}", thousands(share.locks_max.into())),
        format!("delivery limit {}", share.delivery_limit),
        match &share.dead_letter_topic {
            Some(topic) => format!("dead letters in {}", one_line(topic)),
            None => "no dead-letter topic".to_owned(),
        },
    ]
}

/// Returns a few words about a partition that is held back.
pub fn share_problem(in_flight: &ShareProgress) -> Option<&'static str> {
    match in_flight.dead_letter_error {
        Some(_) => Some("dead letters fail"),
        None => is_held_at_limit(in_flight).then_some("at the lock limit"),
    }
}

/// Counts the rejected records whose dead letters cannot be written.
pub(super) fn failed_letters(now: &Snapshot) -> u64 {
    let partitions = now.progress.iter().filter_map(|progress| now.in_flight(progress));
    partitions.filter(|it| it.dead_letter_error.is_some()).map(|it| it.rejected).sum()
}

/// Whether the group has passed records that no member has processed.
pub(super) fn has_passed_records(now: &Snapshot) -> bool {
    now.progress.iter().any(|it| skipped(now, it) > 0 || now.in_flight(it).is_some_and(|it| it.given_up > 0))
}

/// Counts the offsets that the log still has before the group's initial offset, or that a group without one will skip.
fn skipped(now: &Snapshot, progress: &GroupProgress) -> u64 {
    let (Some(share), Ok(log)) = (&now.share, &progress.log) else { return 0 };
    let initial = match now.in_flight(progress) {
        Some(started) => started.initial_offset,
        // The lag has only the records that the group will get.
        None if share.starts_at_end || share.start_age.is_some() => {
            Some(Offset(log.end.0.saturating_sub(log.lag)))
        }
        None => None,
    };
    initial.map_or(0, |offset| offset.since(log.log_start))
}

fn is_held_at_limit(in_flight: &ShareProgress) -> bool {
    in_flight.is_at_lock_limit && in_flight.oldest.as_ref().is_some_and(|held| held.held_for >= LOCK_AGE_MIN)
}

pub(super) fn check_partitions(now: &Snapshot, findings: &mut Vec<Finding>) {
    let Some(share) = &now.share else { return };
    if failed_letters(now) == 0 {
        findings.extend(now.dead_letter_problem.clone());
    }
    for progress in &now.progress {
        findings.extend(check_dead_letters(now, share, progress));
        findings.extend(check_oldest_record(now, share, progress));
    }
    let mut topics = BTreeMap::<&str, Vec<&GroupProgress>>::new();
    now.progress.iter().for_each(|progress| topics.entry(&progress.topic).or_default().push(progress));
    for (topic, partitions) in topics {
        findings.extend(check_given_up(now, share, topic, &partitions));
        findings.extend(check_postponed(now, topic, &partitions));
        findings.extend(check_skipped(now, topic, &partitions));
        findings.extend(check_copies(now, topic, &partitions));
    }
    let unfetched: Vec<_> = now.progress.iter().filter(|progress| is_unfetched(now, progress)).collect();
    if !unfetched.is_empty() {
        let named: Vec<_> = unfetched.iter().map(|it| (it.topic.as_str(), it.id.partition.0)).collect();
        let records =
            counted(unfetched.iter().flat_map(|it| &it.log).map(|log| log.lag).sum(), "waiting record");
        let what = format!("{}: no member fetches the {records}", format_partitions(&named));
        add_finding(
            findings,
            Severity::Slow,
            what,
            "check that the members poll and may read the topic; if all are busy, add members",
        );
    }
}

fn check_given_up(
    now: &Snapshot,
    share: &ShareGroupReport,
    topic: &str,
    partitions: &[&GroupProgress],
) -> Option<Finding> {
    let started = || partitions.iter().filter_map(|progress| now.in_flight(progress));
    let ago = started().filter_map(|it| it.given_up_ago).min()?;
    let records = counted(started().map(|it| it.given_up).sum(), "record");
    let what = format!(
        "the group gave up {records} of {topic} at the delivery limit, the last {} ago",
        format_elapsed(ago)
    );
    let is_recent_loss = share.dead_letter_topic.is_none() && ago < RECENT_EVENT_WINDOW;
    let todo = match &share.dead_letter_topic {
        Some(_) if !now.outstanding_letters.is_empty() => {
            "see the entry of the outstanding dead letters".to_owned()
        }
        Some(letters) => format!("nothing to do: {} has no outstanding dead letters", one_line(letters)),
        None => format!(
            "only a reset delivers them again; keep later ones in a dead-letter topic: {}",
            config_command(now, "errors.deadletterqueue.topic.name")
        ),
    };
    Some(Finding { weight: if is_recent_loss { Severity::Stuck } else { Severity::Note }, what, todo })
}

fn check_postponed(now: &Snapshot, topic: &str, partitions: &[&GroupProgress]) -> Option<Finding> {
    let waiting =
        || partitions.iter().filter_map(|progress| now.in_flight(progress)).filter(|it| it.postponed > 0);
    let records: u64 = waiting().map(|it| it.postponed).sum();
    if records == 0 {
        return None;
    }
    let mut what =
        format!("the handlers have postponed {} of {topic} after a failure", counted(records, "record"));
    let mut weight = Severity::Note;
    if waiting().any(|it| it.is_at_lock_limit) {
        what += ", and new records wait at the lock limit";
        weight = Severity::Slow;
    }
    Some(Finding {
        weight,
        what,
        todo: "the members' logs have the errors; the records run again after their back-off".to_owned(),
    })
}

fn check_skipped(now: &Snapshot, topic: &str, partitions: &[&GroupProgress]) -> Option<Finding> {
    let records: u64 = partitions.iter().map(|progress| skipped(now, progress)).sum();
    (records > 0).then(|| Finding {
        weight: Severity::Note,
        what: format!(
            "share.auto.offset.reset makes the group skip {} of {topic} from before its first fetch",
            counted(records, "record")
        ),
        todo: format!(
            "to process them, and all later ones again, rewind the group: {}",
            rewind_command(now, &shell_option("--topic", topic))
        ),
    })
}

fn check_copies(now: &Snapshot, topic: &str, partitions: &[&GroupProgress]) -> Option<Finding> {
    let user = partitions.iter().find_map(|progress| now.in_flight(progress)?.copies_refused_for.as_ref())?;
    Some(Finding {
        weight: Severity::Note,
        what: format!(
            "dead letters get no copies of records, because {} set them up and may not read {topic}",
            one_line(user)
        ),
        todo: format!(
            "check the dead-letter topic's readers, then name it again as a user who may read {topic}: {}",
            config_command(now, "errors.deadletterqueue.topic.name")
        ),
    })
}

fn check_dead_letters(now: &Snapshot, share: &ShareGroupReport, progress: &GroupProgress) -> Option<Finding> {
    let in_flight = now.in_flight(progress)?;
    let (topic, error) =
        (one_line(share.dead_letter_topic.as_ref()?), one_line(in_flight.dead_letter_error.as_ref()?));
    let (weight, effect) = match in_flight.is_at_lock_limit {
        true => (Severity::Stuck, "has stopped"),
        false => (Severity::Slow, "will stop"),
    };
    let records = counted(in_flight.rejected, "rejected record");
    Some(Finding {
        weight,
        what: format!(
            "{}: the dead-letter topic {topic} is unavailable for {records}: {error}",
            place(progress)
        ),
        todo: format!(
            "the partition {effect} at its lock limit; repair the topic, or name another one: {}",
            config_command(now, "errors.deadletterqueue.topic.name")
        ),
    })
}

fn check_oldest_record(
    now: &Snapshot,
    share: &ShareGroupReport,
    progress: &GroupProgress,
) -> Option<Finding> {
    let in_flight = now.in_flight(progress)?;
    let held = in_flight.oldest.as_ref()?;
    // If the members hold other records and acknowledge some, they still have work.
    let is_stopped = time_since_commit(progress, now) >= COMMIT_AGE_MAX;
    let weight = match (is_held_at_limit(in_flight), held.held_for >= COMMIT_AGE_MAX) {
        (true, true) if is_stopped => Severity::Stuck,
        (true, _) => Severity::Slow,
        (false, true) => Severity::Note,
        (false, false) => return None,
    };
    let member = now.group.members.iter().find(|member| member.id == held.member);
    let mut what = format!(
        "{}: member {} has held offset {} for {} (delivery {} of {})",
        place(progress),
        member.map_or_else(|| one_line(&short_member_id(&held.member)), member_label),
        thousands(held.offset.0),
        format_elapsed(held.held_for),
        held.deliveries,
        share.delivery_limit
    );
    let mut todo = match share.lock_duration.checked_sub(held.held_for) {
        Some(left) => {
            format!("check that member: its lock expires in {} unless it is renewed", format_elapsed(left))
        }
        None => "check that member: it renews its lock, and stopping it releases the record".to_owned(),
    };
    if in_flight.is_at_lock_limit {
        what += &format!(", and new records wait at the lock limit of {}", thousands(share.locks_max.into()));
        todo += &format!("; or raise the limit: {}", config_command(now, "share.partition.max.record.locks"));
    }
    Some(Finding { weight, what, todo })
}

/// Whether records of a subscribed topic have been available for a while, and no member has acquired one.
fn is_unfetched(now: &Snapshot, progress: &GroupProgress) -> bool {
    let postponed = now.in_flight(progress).map_or(0, |it| it.postponed);
    progress.log.as_ref().is_ok_and(|log| log.lag > postponed && log.behind >= Some(COMMIT_AGE_MAX))
        && now.in_flight(progress).is_none_or(|it| {
            it.acquired.unwrap_or(0) == 0
                && it.dead_letter_error.is_none()
                && !(it.is_at_lock_limit && postponed > 0)
        })
        && time_since_commit(progress, now) >= COMMIT_AGE_MAX
        && now.group.summary.topics.contains(&progress.topic)
        && !waits_for_transaction(now, progress)
}

/// A silent member's partitions may have other members. [`check_partitions`] reports those that no member fetches.
pub(super) fn check_member(member: &GroupMember, findings: &mut Vec<Finding>) {
    let Some(silent) = member.silent_for.filter(|_| is_heartbeat_overdue(member)) else { return };
    let what =
        format!("member {} has sent no heartbeat for {}", member_label(member), format_elapsed(silent));
    let left = format_elapsed(member.session_timeout.saturating_sub(silent));
    add_finding(
        findings,
        Severity::Slow,
        what,
        format!("check whether it still runs; in {left} the group removes it"),
    );
}

fn place(progress: &GroupProgress) -> String {
    format!("partition {} of {}", progress.id.partition, progress.topic)
}

fn config_command(now: &Snapshot, setting: &str) -> String {
    advise(command!("group config {}", group_name(now)).flags(&format!("--set {setting}=…")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::explain::explain;
    use crate::group::sample::{id, member, progress, snapshot};

    /// Explains a group whose start offset, 7, has waited a minute.
    fn findings(change: impl FnOnce(&mut ShareProgress)) -> Vec<(Severity, String)> {
        let mut now =
            snapshot(vec![member("a", &[0]), member("b", &[0])], vec![progress(0, 500, 7, 60, None)]);
        now.progress[0].log.as_mut().expect("it has a log").behind = Some(Duration::from_secs(60));
        let share = now.share.insert(ShareGroupReport::default());
        (share.locks_max, share.delivery_limit, share.dead_letter_topic) = (100, 5, Some("dlq.a".into()));
        change(share.partitions.entry(id(0)).or_default());
        share.subtract_finished(&mut now.progress[0]);
        explain(&now, &now).into_iter().map(|finding| (finding.weight, finding.what)).collect()
    }

    #[test]
    fn the_record_and_member_that_hold_a_partition_back_are_named() {
        let held = |seconds, is_at_lock_limit| {
            findings(|it| {
                (it.acquired, it.finished, it.is_at_lock_limit) = (Some(1), 99, is_at_lock_limit);
                let oldest = it.oldest.get_or_insert_default();
                (oldest.offset, oldest.member) = (Offset(7), member("b", &[]).id);
                (oldest.held_for, oldest.deliveries) = (Duration::from_secs(seconds), 2);
            })
        };
        let what = "partition 0 of flights: member b (billing/1.0 at 10.0.0.11) has held offset 7 for 12.0 s (delivery 2 of 5)";
        assert_eq!(held(12, false), [(Severity::Note, what.to_owned())]);
        assert_eq!(
            held(12, true),
            [(Severity::Stuck, format!("{what}, and new records wait at the lock limit of 100"))]
        );
        assert_eq!(held(2, true)[0].0, Severity::Slow);
        assert_eq!((held(0, true), held(2, false)), (Vec::new(), Vec::new()));
    }

    #[test]
    fn a_member_that_holds_all_locks_stops_its_partition() {
        let found = findings(|it| {
            (it.acquired, it.is_at_lock_limit) = (Some(100), true);
            it.oldest.get_or_insert_default().held_for = Duration::from_secs(60);
        });
        assert_eq!(found[0].0, Severity::Stuck);
    }

    #[test]
    fn records_that_no_member_has_processed_are_reported() {
        let found = |change: fn(&mut ShareProgress)| {
            findings(|it| {
                it.acquired = Some(1);
                change(it);
            })
        };
        let note = |what: &str| [(Severity::Note, what.to_owned())];
        assert_eq!(
            found(|it| (it.given_up, it.given_up_ago) = (20, Some(Duration::from_secs(12)))),
            note("the group gave up 20 records of flights at the delivery limit, the last 12.0 s ago")
        );
        assert_eq!(
            found(|it| it.initial_offset = Some(Offset(7))),
            note(
                "share.auto.offset.reset makes the group skip 7 records of flights from before its first fetch"
            )
        );
        assert_eq!(
            found(|it| it.copies_refused_for = Some("tuner".into())),
            note("dead letters get no copies of records, because tuner set them up and may not read flights")
        );
    }

    #[test]
    fn postponed_records_are_not_blamed_on_members_that_do_not_fetch() {
        let what = "the handlers have postponed 493 records of flights after a failure";
        assert_eq!(findings(|it| it.postponed = 493), [(Severity::Note, what.to_owned())]);
        let at_limit = findings(|it| (it.postponed, it.is_at_lock_limit) = (100, true));
        assert_eq!(Vec::from_iter(at_limit.iter().map(|(weight, _)| *weight)), [Severity::Slow]);
    }

    /// Offsets 2 to 4 are finished, and the log has offsets 3 to 5.
    #[test]
    fn finished_records_are_neither_lag_nor_lost() {
        let mut progress = progress(0, 6, 0, 60, None);
        let log = progress.log.as_mut().expect("it has a log");
        log.lag = 3;
        log.lost = 3;
        let mut share = ShareGroupReport::default();
        let partition = share.partitions.entry(id(0)).or_default();
        partition.finished = 3;
        partition.finished_retained = Some(2);
        share.subtract_finished(&mut progress);
        assert_eq!(progress.log.map(|log| (log.lag, log.lost)), Ok((1, 2)));
    }

    #[test]
    fn failed_dead_letters_are_not_blamed_on_the_members() {
        let failed = findings(|it| (it.rejected, it.dead_letter_error) = (2, Some("no leader".into())));
        let what = "partition 0 of flights: the dead-letter topic dlq.a is unavailable for 2 rejected records: no leader";
        assert_eq!(failed, [(Severity::Slow, what.to_owned())]);
        let what = "partition 0 of flights: no member fetches the 490 waiting records";
        assert_eq!(findings(|it| it.finished = 3), [(Severity::Slow, what.to_owned())]);
    }
}
