//! Formats a group as text or JSON.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_client::{GroupProgress, MemberPartition, ShareProgress};
use quire_command::advice;
use quire_command::group::explain::{
    Snapshot, explain, is_beyond_end, member_name, share_problem, share_settings, short_member_id,
};
use quire_command::group::outstanding::OutstandingLetters;
use quire_command::group::running::describe_pause;
use quire_command::group::{offset_problem, state_name, total_lag};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::time;
use quire_protocol::CollectBTree;
use serde_json::{Value, json};

use super::PauseJson;
use super::dismiss::LossJson;
use crate::json::millis;

/// `billing   stable   generation 7   coordinator broker 2   sticky   protocol native`
pub(super) fn format_headline(snapshot: &Snapshot, palette: Palette) -> String {
    let group = &snapshot.group;
    let mut facts = vec![
        palette.bold(&output::one_line(&group.summary.name)).into_owned(),
        match &snapshot.pause {
            Some(pause) => palette.warning(&describe_pause(pause)).into_owned(),
            None => state_name(group.summary.state).to_owned(),
        },
        format!("generation {}", group.summary.generation),
        format!("coordinator broker {}", group.coordinator),
        output::one_line(&group.assignor),
        format!("protocol {}", output::one_line(&group.protocol)),
    ];
    facts.retain(|fact| !fact.is_empty());
    facts.join("   ")
}

/// Formats the output of `quire group describe`. `compacted` lists the topics with offset gaps.
pub(super) fn format_group(snapshot: &Snapshot, compacted: &BTreeSet<String>, palette: Palette) -> String {
    let topics = snapshot.all_partitions().map(|progress| progress.topic.as_str()).collect_set();
    let mut text = format!("{}\n", format_headline(snapshot, palette));
    let several = topics.len() > 1;
    if let (false, Some(topic)) = (several, topics.first()) {
        let compacted =
            if compacted.contains(*topic) { ", compacted: not every offset has a record" } else { "" };
        text.push_str(&format!("topic {topic}{compacted}\n"));
    }
    let mut columns = vec![
        ("PART", Align::Right),
        ("MEMBER", Align::Left),
        ("HOST", Align::Left),
        ("COMMITTED", Align::Right),
        ("END", Align::Right),
        ("LAG", Align::Right),
        ("BEHIND", Align::Right),
        ("EXPIRES IN", Align::Right),
    ];
    if snapshot.share.is_some() {
        columns[1..4].copy_from_slice(&[
            ("OLDEST HELD BY", Align::Left),
            ("ACQUIRED", Align::Right),
            ("START", Align::Right),
        ]);
    }
    if is_mixed(snapshot) {
        columns.insert(2, ("PROTOCOL", Align::Left));
    }
    if several {
        columns.insert(0, ("TOPIC", Align::Left));
    }
    let mut table = Table::new(&columns).optional_columns(&[
        "HOST",
        "EXPIRES IN",
        "COMMITTED",
        "END",
        "BEHIND",
        "ACQUIRED",
        "START",
    ]);
    for progress in snapshot.all_partitions() {
        let mut cells = partition_row(snapshot, progress);
        if several {
            cells.insert(0, progress.topic.clone());
        }
        table.row(cells);
    }
    if !topics.is_empty() {
        text.push_str(&table.render(palette));
    }
    let members = snapshot.group.members.len() as u64;
    text.push_str(&format!(" {}   {}\n", counted(members, "member"), total_lag(snapshot, compacted)));
    if let Some(share) = &snapshot.share {
        text.push_str(&format!(" {}\n", share_settings(share).join("   ")));
    }
    let offsets = if snapshot.share.is_some() { "start offsets" } else { "committed offsets" };
    text.push_str(&match snapshot.offsets_retention {
        None => format!(" {offsets} are kept as long as their topics\n"),
        Some(time) => {
            format!(
                " {offsets} are removed {} after the last member left and the last commit\n",
                format_coarse_duration(time)
            )
        }
    });
    // A static member that left for a while keeps its partitions.
    let idle = snapshot.group.members.iter().filter(|member| member.assigned.is_empty() && !member.is_away);
    for member in idle {
        let protocol = match is_mixed(snapshot) {
            true => format!(" ({})", output::one_line(snapshot.protocol_of(member))),
            false => String::new(),
        };
        text.push_str(&format!(" {}{protocol} at {} has no partition\n", member_name(member), member.host));
    }
    let patterns = snapshot.group.members.iter().filter_map(|member| snapshot.pattern_of(member));
    for pattern in patterns.collect_set() {
        text.push_str(&format!(" subscribed to the pattern {}\n", output::one_line(pattern)));
    }
    for topic in snapshot.left.iter().map(|progress| &progress.topic).collect_set() {
        text.push_str(&format!(" the lag omits {topic}, to which no member subscribes\n"));
    }
    let findings = explain(snapshot, snapshot);
    // The lag omits rejected records, so their count appears also if another finding is worse.
    for letters in snapshot.outstanding_letters.iter().map(OutstandingLetters::finding) {
        if findings.first() != Some(&letters) {
            text.push_str(&format!(" {}\n", letters.what));
        }
    }
    if let Some(first) = findings.first() {
        let command = advice!("group explain {}", snapshot.group.summary.name);
        text.push_str(&format!(" {} → {command}\n", first.what));
    }
    text
}

/// Returns whether the members use several protocols, so that each one's is shown.
fn is_mixed(snapshot: &Snapshot) -> bool {
    snapshot.group.protocol == "mixed"
}

fn partition_row(snapshot: &Snapshot, progress: &GroupProgress) -> Vec<String> {
    let member = progress.member.and_then(|index| snapshot.group.members.get(index));
    let dash = || "-".to_owned();
    let mut cells = vec![
        progress.id.partition.to_string(),
        member.map_or_else(dash, member_name),
        member.map_or_else(dash, |member| member.host.clone()),
        progress.committed.map_or_else(dash, |offset| thousands(offset.0)),
    ];
    let in_flight = snapshot.in_flight(progress);
    if let Some(ShareProgress { oldest, acquired, .. }) = in_flight {
        cells[1] = oldest.as_ref().map_or_else(dash, |held| output::one_line(&short_member_id(&held.member)));
        cells[2] = acquired.map_or_else(dash, thousands);
    }
    if is_mixed(snapshot) {
        cells.insert(2, member.map_or_else(dash, |member| output::one_line(snapshot.protocol_of(member))));
    }
    match &progress.log {
        Ok(log) => {
            cells.push(thousands(log.end.0));
            cells.push(if is_beyond_end(progress) { dash() } else { thousands(log.lag) });
            cells.push(log.behind.map_or_else(dash, time::format_elapsed));
            // After a loss the time is zero, which says nothing about the remaining records.
            let expires_in = if log.lost == 0 { log.retention_in } else { None };
            cells.push(expires_in.map_or_else(dash, format_coarse_duration));
            let problem = offset_problem(progress).or_else(|| share_problem(in_flight?).map(str::to_owned));
            cells.extend(problem.map(|problem| format!("! {problem}")));
        }
        Err(error) => cells.extend([dash(), dash(), dash(), dash(), format!("! {error}")]),
    }
    cells
}

/// Formats a duration coarsely: `6d23h`, `4h10m`, `12m`, `41s`.
fn format_coarse_duration(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        0 => "now".to_owned(),
        1..60 => format!("{seconds}s"),
        60..3600 => format!("{}m", seconds / 60),
        3600..86_400 => format!("{}h{}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d{}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

pub(super) fn to_json(snapshot: &Snapshot) -> Value {
    let group = &snapshot.group;
    let logs = || snapshot.progress.iter().filter_map(|progress| progress.log.as_ref().ok());
    // The topics of a group with neither offsets nor members are not known.
    let lag = (!snapshot.progress.is_empty()).then(|| logs().map(|log| log.lag).sum::<u64>());
    json!({
        "name": group.summary.name,
        "state": state_name(group.summary.state),
        "paused": snapshot.pause.as_ref().map(PauseJson::from),
        "generation": group.summary.generation,
        "coordinator": group.coordinator.0,
        "assignor": group.assignor,
        "protocol": group.protocol,
        "since_ms": group.since.map(millis),
        "offsets_retention_ms": snapshot.offsets_retention.map(millis),
        "members": Value::from_iter(group.members.iter().map(|member| member_json(snapshot, member))),
        "partitions": Value::from_iter(snapshot.all_partitions().map(|it| partition_json(snapshot, it))),
        "lag": lag,
        "behind_ms": logs().filter_map(|log| log.behind).max().map(millis),
        "losses": Vec::from_iter(snapshot.losses.iter().map(LossJson::from)),
    })
}

fn member_json(snapshot: &Snapshot, member: &quire_client::GroupMember) -> Value {
    let partitions = |partitions: &[MemberPartition]| {
        Value::from_iter(
            partitions.iter().map(|it| json!({ "topic": it.topic, "partition": it.id.partition.0 })),
        )
    };
    json!({
        "id": member.id,
        "instance_id": member.instance_id,
        "rack": member.rack,
        "client": member.client_name,
        "host": member.host,
        "generation": member.epoch,
        "protocol": snapshot.protocol_of(member),
        "pattern": snapshot.pattern_of(member),
        "topics": member.topics,
        "assigned": partitions(&member.assigned),
        "revoking": partitions(&member.revoking),
        "silent_ms": member.silent_for.map(millis),
        "session_timeout_ms": millis(member.session_timeout),
        "away": member.is_away,
    })
}

fn partition_json(snapshot: &Snapshot, progress: &GroupProgress) -> Value {
    let log = progress.log.as_ref().ok();
    let mut json = json!({
        "topic": progress.topic,
        "partition": progress.id.partition.0,
        "member": progress.member.and_then(|index| snapshot.group.members.get(index)).map(|member| &member.id),
        "committed": progress.committed.map(|offset| offset.0),
        "committed_at": progress.committed_at.map(|at| at.0),
        "log_start": log.map(|log| log.log_start.0),
        "end": log.map(|log| log.end.0),
        "lag": log.map(|log| log.lag),
        "behind_ms": log.and_then(|log| log.behind).map(millis),
        "retention_in_ms": log.and_then(|log| log.retention_in).map(millis),
        "lost": log.map(|log| log.lost),
        "error": progress.log.as_ref().err().map(ToString::to_string),
    });
    if let Some(in_flight) = snapshot.in_flight(progress) {
        json["share"] = share_json(in_flight);
    }
    json
}

fn share_json(in_flight: &ShareProgress) -> Value {
    let oldest = in_flight.oldest.as_ref().map(|held| {
        json!({
            "offset": held.offset.0,
            "member": held.member,
            "held_ms": millis(held.held_for),
            "deliveries": held.deliveries,
        })
    });
    json!({
        "acquired": in_flight.acquired,
        "finished": in_flight.finished,
        "rejected": in_flight.rejected,
        "given_up": in_flight.given_up,
        "at_lock_limit": in_flight.is_at_lock_limit,
        "oldest": oldest,
        "dead_letter_error": in_flight.dead_letter_error,
    })
}

#[cfg(test)]
mod tests {
    use quire_client::{Error, GroupMember, MemberDetails, Offset, ProgressLog};
    use quire_command::group::sample::{self, snapshot};

    use super::*;
    use crate::fixtures::{assert_json, ms};

    fn progress() -> GroupProgress {
        sample::progress(0, 30, 10, 0, None)
    }

    fn departed_member() -> GroupMember {
        GroupMember { assigned: Vec::new(), silent_for: None, is_away: true, ..sample::member("k", &[0]) }
    }

    #[test]
    fn unknown_lag_is_not_shown_as_zero() {
        let mut nothing = snapshot(Vec::new(), Vec::new());
        nothing.group.summary.name = "sp ace".into();
        let page = format_group(&nothing, &BTreeSet::new(), Palette::PLAIN);
        assert!(page.contains("0 members   lag unknown: it has committed nothing"), "{page}");
        assert!(!page.contains("waiting record"), "{page}");
        assert!(page.ends_with(" → quire group explain 'sp ace'\n"), "{page}");
        let json = to_json(&nothing);
        assert_eq!((&json["lag"], &json["behind_ms"]), (&Value::Null, &Value::Null));
    }

    #[test]
    fn an_offset_beyond_the_end_is_marked_and_has_no_known_lag() {
        let beyond =
            snapshot(Vec::new(), vec![GroupProgress { committed: Some(Offset(1000)), ..progress() }]);
        let page = format_group(&beyond, &BTreeSet::new(), Palette::PLAIN);
        assert!(page.contains("! committed beyond the end") && page.contains("   lag unknown: "), "{page}");
    }

    #[test]
    fn the_records_after_a_trim_do_not_expire_now() {
        for (lost, expires_now) in [(0, true), (5, false)] {
            let mut progress = progress();
            let log = progress.log.as_mut().expect("the sample has a log");
            log.lost = lost;
            log.retention_in = Some(Duration::ZERO);
            let cells = partition_row(&snapshot(Vec::new(), Vec::new()), &progress);
            assert_eq!(cells.iter().any(|cell| cell == "now"), expires_now, "{cells:?}");
        }
    }

    #[test]
    fn the_lag_in_a_compacted_topic_is_a_bound() {
        let behind = snapshot(Vec::new(), vec![progress()]);
        let plain = format_group(&behind, &BTreeSet::new(), Palette::PLAIN);
        assert!(plain.contains("topic flights\n") && plain.contains("   lag 20 records\n"), "{plain}");
        let compacted = format_group(&behind, &BTreeSet::from(["flights".to_owned()]), Palette::PLAIN);
        assert!(
            compacted.contains("topic flights, compacted: not every offset has a record\n"),
            "{compacted}"
        );
        assert!(compacted.contains("   lag at most 20 records\n"), "{compacted}");
    }

    #[test]
    fn a_mixed_group_shows_each_members_protocol() {
        let members = vec![sample::member("k", &[0]), sample::member("idle", &[])];
        let mut mixed = snapshot(members, vec![GroupProgress { member: Some(0), ..progress() }]);
        assert!(!format_group(&mixed, &BTreeSet::new(), Palette::PLAIN).contains("PROTOCOL"));
        mixed.group.protocol = "mixed".into();
        for (member, protocol, pattern) in [(0, "consumer", Some("fl.*")), (1, "classic", None)] {
            let details = mixed.member_details.entry(mixed.group.members[member].id.clone()).or_default();
            (details.protocol, details.pattern) = (protocol.into(), pattern.map(Into::into));
        }
        let page = format_group(&mixed, &BTreeSet::new(), Palette::PLAIN);
        for shown in ["PROTOCOL", " consumer ", "idle (classic) at", "subscribed to the pattern fl.*\n"] {
            assert!(page.contains(shown), "{page}");
        }
    }

    #[test]
    fn departed_static_member_is_not_shown_as_idle() {
        let departed = snapshot(vec![departed_member()], vec![progress()]);
        let page = format_group(&departed, &BTreeSet::new(), Palette::PLAIN);
        assert!(!page.contains("has no partition"), "{page}");
        assert!(page.contains("static member k"), "{page}");
    }

    #[test]
    fn json_keeps_its_fields() {
        let revoking = sample::member("a", &[4]).assigned;
        let member =
            GroupMember { rack: Some("rack".into()), epoch: 6, revoking, ..sample::member("a", &[3]) };
        let mut details = MemberDetails::default();
        (details.protocol, details.pattern) = ("consumer".into(), Some("fl.*".into()));
        let log = ProgressLog {
            log_start: Offset(11),
            end: Offset(40),
            lag: 12,
            behind: ms(13),
            retention_in: ms(14),
            lost: 15,
        };
        let read = GroupProgress { log: Ok(log), ..sample::progress(3, 40, 16, 17, Some(0)) };
        let failed = GroupProgress { log: Err(Error::InvalidRequest("why".into())), ..progress() };

        let mut in_flight = ShareProgress::default();
        (in_flight.acquired, in_flight.finished, in_flight.rejected, in_flight.given_up) =
            (Some(21), 22, 23, 24);
        (in_flight.is_at_lock_limit, in_flight.dead_letter_error) = (true, Some("no topic".into()));
        let held = in_flight.oldest.get_or_insert_default();
        (held.offset, held.member, held.deliveries) = (Offset(25), "holder".into(), 26);
        held.held_for = Duration::from_millis(27);

        let mut full = snapshot(vec![member.clone(), departed_member()], vec![read, failed]);
        full.offsets_retention = ms(31);
        full.member_details.insert(member.id, details);
        full.share.get_or_insert_default().partitions.insert(sample::id(3), in_flight);
        assert_json("group-describe", [to_json(&full), to_json(&snapshot(Vec::new(), Vec::new()))]);
    }

    #[test]
    fn dead_letters_are_counted_once_whatever_else_is_wrong() {
        for committed in [0, 9] {
            let mut group = snapshot(Vec::new(), vec![sample::progress(0, 9, committed, 60, None)]);
            group.outstanding_letters.push(OutstandingLetters {
                topic: "dlq".into(),
                group: None,
                count: Ok(3),
            });
            let text = format_group(&group, &BTreeSet::new(), Palette::PLAIN);
            assert_eq!(text.matches("dlq has 3 outstanding dead letters").count(), 1, "{text}");
        }
    }
}
