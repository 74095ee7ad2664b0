//! The page's title: one sentence about the brokers and the group that needs attention most.

use std::time::Duration;

use maud::{Html, html};
use quire_client::ClusterReport;
use quire_command::cluster::verdict::{describe_drained, listed_warnings, summarize_health};
use quire_command::output::{counted, thousands};

use super::Readings;
use crate::address;
use crate::monitor::{GroupRow, Reading, Traffic, Trend};
use crate::view::{self, Tone};

const NAME_CHARS_MAX: usize = 60;

/// A part of the sentence: a group as its subject, if it has one, and the remaining words.
type Clause<'a> = (Option<&'a str>, String);

/// `worst` is the tone of the worst finding.
pub fn render(readings: &Readings, worst: Option<Tone>) -> Html {
    let clauses = clauses(readings);
    let is_complete = readings.traffic.value().is_some()
        && (readings.health.value().is_some() || readings.is_health_refused());
    let tone = worst.unwrap_or(if is_complete { Tone::Good } else { Tone::Neutral });
    html! {
        h1.(tone.class()) {
            @for (index, (group, words)) in clauses.iter().enumerate() {
                @if index > 0 { "; " }
                @if let Some(name) = group { a href=(address::group(name)) { (view::line(name.as_bytes(), NAME_CHARS_MAX)) } " " }
                (view::text(words))
            }
        }
        @if let Some(traffic) = readings.traffic.value() { span.label { (view::timestamp(traffic.at)) " UTC" } }
    }
}

fn clauses(readings: &Readings) -> Vec<Clause<'_>> {
    let brokers = match &readings.health {
        Reading::Current(health) => Some(about_brokers(&health.report)),
        Reading::Failed(_) if readings.is_health_refused() => None,
        Reading::Failed(_) | Reading::Pending if readings.traffic.value().is_some() => {
            Some("the health of the brokers is unknown".to_owned())
        }
        Reading::Failed(_) => Some("the state of the cluster is unknown".to_owned()),
        Reading::Pending => None,
    };
    let groups =
        readings.traffic.value().map(|traffic| about_groups(traffic, readings.health.value().is_some()));
    let letters = readings.traffic.value().and_then(about_dead_letters);
    let mut clauses: Vec<_> =
        brokers.map(|words| (None, words)).into_iter().chain(groups).chain(letters).collect();
    match clauses.first_mut() {
        Some((None, words)) => words.get_mut(..1).into_iter().for_each(str::make_ascii_uppercase),
        Some(_) => {}
        None if readings.failures().is_empty() => clauses.push((None, "Waiting for the cluster…".to_owned())),
        None => clauses.push((None, "The state of the cluster is unknown".to_owned())),
    }
    clauses
}

/// Returns the verdict of `quire cluster status`, without its advice.
fn about_brokers(report: &ClusterReport) -> String {
    let verdict = summarize_health(report);
    let state = verdict.state.unwrap_or_else(|| match report.status.brokers.len() {
        1 => "the broker is well".to_owned(),
        2 => "both brokers are well".to_owned(),
        brokers => format!("all {brokers} brokers are well"),
    });
    let warnings = listed_warnings(report).map(|finding| finding.summary.clone());
    match Vec::from_iter(warnings.chain(describe_drained(&report.status))).as_slice() {
        [warning] if verdict.is_well => format!("{state}, but {warning}"),
        // Several warnings would fill lines. The findings list them.
        warnings @ [_, _, ..] if verdict.is_well => {
            format!("{state}, apart from {} warnings", warnings.len())
        }
        _ => state,
    }
}

/// Only a user with Describe on the cluster is sure to see all groups.
fn about_groups(traffic: &Traffic, sees_all_groups: bool) -> Clause<'_> {
    let troubled = || traffic.groups.iter().filter(|group| group.needs_attention());
    if let Some(worst) = troubled().max_by_key(|group| group.urgency()) {
        let others = match troubled().count() as u64 - 1 {
            0 => String::new(),
            1 => ", and 1 more group needs attention".to_owned(),
            count => format!(", and {} more groups need attention", thousands(count)),
        };
        return (Some(&worst.name), format!("{}{others}", predicate(worst)));
    }
    let readers: Vec<_> =
        traffic.groups.iter().filter(|group| !group.topics.is_empty() && !group.is_mirrored).collect();
    let words =
        match (readers.as_slice(), readers.iter().filter(|group| group.behind.is_none()).count() as u64) {
            _ if !traffic.missing_groups.is_empty() => "the state of some groups is unknown".to_owned(),
            ([], _) if !sees_all_groups => "no group that you may see is consuming".to_owned(),
            ([], _) if traffic.topics.iter().all(|topic| topic.is_internal) => {
                "there are no topics yet".to_owned()
            }
            ([], _) => "no group is consuming".to_owned(),
            ([only], 0) => return (Some(&only.name), "is keeping up".to_owned()),
            ([_, _], 0) => "both groups are keeping up".to_owned(),
            (all, 0) => format!("all {} groups are keeping up", thousands(all.len() as u64)),
            (_, unknown) => format!("the lag of {} is unknown", counted(unknown, "group")),
        };
    (None, words)
}

fn about_dead_letters(traffic: &Traffic) -> Option<Clause<'_>> {
    let count: u64 = traffic.dead_letters.iter().flat_map(|letters| &letters.count).sum();
    let verb = if count == 1 { "is" } else { "are" };
    (count > 0).then(|| (None, format!("{} {verb} outstanding", counted(count, "dead letter"))))
}

/// Describes a group that is paused, is behind or has a finding. The words follow its name.
pub fn predicate(group: &GroupRow) -> String {
    let is_paused = group.paused_by.is_some();
    let Some(behind) = group.behind.filter(|_| group.is_behind()) else {
        return if is_paused { "is paused" } else { "needs attention" }.to_owned();
    };
    let behind = format!("is {} behind", rounded(behind));
    match group.trend {
        _ if is_paused => format!("{behind} and paused"),
        _ if group.members == 0 => format!("{behind} and has no members"),
        Some(trend @ (Trend::Rising | Trend::Falling)) => format!("{behind} and {}", trend.phrase()),
        _ => behind,
    }
}

/// Formats a duration in the largest unit of which it has at least two.
pub fn rounded(length: Duration) -> String {
    let (seconds, units) = (length.as_secs(), [(86_400, "day"), (3600, "hour"), (60, "minute")]);
    let (unit, name) = units.into_iter().find(|(unit, _)| seconds >= 2 * unit).unwrap_or((1, "second"));
    counted(seconds / unit, name)
}

#[cfg(test)]
mod tests {
    use quire_command::failure::{Exit, Failure};

    use super::super::fixtures::{brokers, group, stuck, traffic};
    use super::*;
    use crate::monitor::Health;

    fn sentence(health: Reading<Health>, traffic: Reading<Traffic>) -> String {
        let text =
            |(group, words): Clause<'_>| group.map(|name| format!("{name} ")).unwrap_or_default() + &words;
        Vec::from_iter(clauses(&Readings { health, traffic }).into_iter().map(text)).join("; ")
    }

    #[test]
    fn the_sentence_names_the_running_group_that_is_furthest_behind() {
        let billing = |trend| group("billing", 1, Some(250), trend);
        for (groups, expected) in [
            (vec![billing(Some(Trend::Rising))], "billing is 4 minutes behind and falling further behind"),
            (vec![billing(Some(Trend::Falling))], "billing is 4 minutes behind and catching up"),
            (
                vec![billing(None), group("old", 0, Some(900_000), None)],
                "billing is 4 minutes behind, and 1 more group needs attention",
            ),
            (
                vec![billing(None), stuck("audit", 1)],
                "audit needs attention, and 1 more group needs attention",
            ),
            (vec![group("old", 0, Some(900_000), None)], "old is 10 days behind and has no members"),
            (vec![group("a", 1, Some(3), Some(Trend::Rising))], "a is keeping up"),
            (vec![group("a", 1, Some(0), None), group("b", 1, None, None)], "the lag of 1 group is unknown"),
            (vec![], "no group is consuming"),
        ] {
            assert_eq!(
                sentence(brokers(&[]), traffic(groups, Vec::new())),
                format!("All 3 brokers are well; {expected}")
            );
        }
    }

    #[test]
    fn the_sentence_claims_nothing_that_was_not_measured() {
        let well = |missing| traffic(vec![group("a", 1, Some(0), None)], missing);
        let refused = Failure::Error { exit: Exit::Refused, what: String::new(), hints: Vec::new() };
        assert_eq!(sentence(Reading::Pending, Reading::Pending), "Waiting for the cluster…");
        assert_eq!(
            sentence(Reading::Failed(Failure::failed("")), Reading::Pending),
            "The state of the cluster is unknown"
        );
        assert_eq!(
            sentence(Reading::Pending, well(Vec::new())),
            "The health of the brokers is unknown; a is keeping up"
        );
        let nothing = traffic(Vec::new(), Vec::new());
        assert_eq!(
            sentence(Reading::Failed(refused.clone()), nothing),
            "No group that you may see is consuming"
        );
        assert_eq!(sentence(Reading::Failed(refused), well(Vec::new())), "a is keeping up");
        assert_eq!(
            sentence(brokers(&[3]), well(vec!["broker 3".into()])),
            "Broker 3 does not answer; the state of some groups is unknown"
        );
    }
}
