//! `quire cluster status`, `drain` and `remove`.

use std::collections::BTreeMap;

use clap::Args;
use quire_client::archive::ArchiveStatus;
use quire_client::mirror::{MirroredTopic, TopicSelection};
use quire_client::{BrokerStatus, Client, ClusterReport, ClusterStatus, FeatureLevel, GroupPause};
use quire_command::advice;
use quire_command::archive;
use quire_command::cluster::brokers::{self, StatusLine, state_name};
use quire_command::cluster::leaders::describe_imbalance;
use quire_command::cluster::verdict::{HealthSummary, summarize_with_imbalance};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::group::running::{describe_pause, find_paused};
use quire_command::mirror::{by_source, find_read_only};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_protocol::release::OLDEST_SUPPORTED;
use quire_protocol::{BrokerId, CollectBTree};
use serde::Serialize;
use serde_json::{Value, json};

use super::addresses;
use super::details::{self, DetailsJson, finding_json};
use crate::archive::ArchiveJson;
use crate::group::PauseJson;
use crate::json::brokers_json;
use crate::mirror::{format_sources, summary_json};

/// A broker to drain.
#[derive(Debug, Args)]
#[command(after_help = "A restart of the broker ends the drain, unless you give --keep.")]
pub struct DrainArgs {
    /// The broker's id
    broker: u32,
    /// Keep it drained across restarts, until --undo
    #[arg(long, conflicts_with = "undo")]
    keep: bool,
    /// Let it lead again instead
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// A broker to remove.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The broker's id
    broker: u32,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn show_status(client: &Client, json: bool) -> Result<Exit, Failure> {
    let admin = client.admin();
    let (report, mirrors, archive, paused) = tokio::join!(
        admin.cluster_report(),
        find_read_only(&admin, &TopicSelection::All),
        archive::find_enabled(&admin),
        find_paused(&admin)
    );
    let mut report = report?;
    let (imbalance, unreachable) = tokio::join!(
        describe_imbalance(&admin, client.principal(), &report),
        addresses::find_unreachable(&report)
    );
    report.findings.extend(unreachable);
    let verdict = summarize_with_imbalance(&report, imbalance.as_deref());
    match json {
        true => {
            let imbalance = imbalance.as_deref();
            output::print_json(&status_json(
                &verdict,
                &report,
                imbalance,
                &mirrors,
                &paused,
                archive.as_ref(),
            ))?;
        }
        false => {
            let palette = Palette::stdout();
            let text = match verdict.is_well {
                true => palette.good(&verdict.text),
                false => palette.bad(&verdict.text),
            };
            let details = details::format_details(&report, palette);
            let imbalance =
                imbalance.map(|line| format!(" {}\n", palette.warning(&line))).unwrap_or_default();
            let archive =
                archive.map(|it| format!(" archive: {}\n", archive::cluster_text(&it))).unwrap_or_default();
            let mirrors: String = format_sources(&mirrors).lines().map(|line| format!(" {line}\n")).collect();
            let paused = paused.iter().map(|(name, pause)| {
                format!("  group {}: {}\n", output::one_line(name), describe_pause(pause))
            });
            let paused = String::from_iter(paused);
            output::print(&format!(
                "{text}\n{}{imbalance}{mirrors}{archive}{paused}\n{details}",
                format_status(&report, palette)
            ))?;
        }
    }
    Ok(if verdict.is_well { Exit::Done } else { Exit::Failed })
}

pub(super) async fn drain(client: &Client, args: &DrainArgs) -> Result<(), Failure> {
    let (admin, broker) = (client.admin(), BrokerId(args.broker));
    if args.undo {
        admin.undrain_broker(broker).await?;
        if args.output.json {
            return output::print_json(&DrainJson { broker: broker.0, draining: false, leads: None });
        }
        return output::print(&format!("broker {broker} may lead again\n"));
    }
    let left = match args.keep {
        true => admin.keep_broker_drained(broker).await?,
        false => admin.drain_broker(broker).await?,
    };
    if args.output.json {
        output::print_json(&DrainJson { broker: broker.0, draining: true, leads: Some(left) })?;
    } else if left == 0 {
        output::print(&format!("broker {broker} leads nothing any more\n"))?;
    } else {
        output::print(&format!("broker {broker} still leads {}\n", counted(left.into(), "partition")))?;
    }
    if left > 0 {
        return Err(brokers::incomplete_drain(broker));
    }
    output::note(&match args.keep {
        true => format!(
            "the broker stays drained across restarts; to end that: {}",
            advice!("cluster drain {} --undo", broker)
        ),
        false => format!(
            "a restart of the broker ends the drain; to make it last: {}",
            advice!("cluster drain {} --keep", broker)
        ),
    });
    Ok(())
}

pub(super) async fn remove(client: &Client, args: &RemoveArgs) -> Result<(), Failure> {
    client.admin().remove_broker(BrokerId(args.broker)).await?;
    if args.output.json {
        return output::print_json(&RemovedJson { broker: args.broker, removed: true });
    }
    output::print(&format!("removed broker {}; its id is not given again\n", args.broker))
}

fn format_status(report: &ClusterReport, palette: Palette) -> String {
    let status = &report.status;
    let mut table = Table::new(&[
        ("BROKER", Align::Right),
        ("ADDRESS", Align::Left),
        ("RACK", Align::Left),
        ("STATE", Align::Left),
        ("LEADS", Align::Right),
        ("PREFERRED", Align::Right),
        ("IN SYNC", Align::Right),
        ("REPLICAS", Align::Right),
    ]);
    for broker in &status.brokers {
        table.row(broker_row(broker, status.unasked.contains(&broker.broker.id), palette));
    }
    let mut page = format!(
        "cluster {}   {}   {}\n{} {}   {} under-replicated   {} offline   {} suspect   {} recovering   \
         {} reassigning   {} not on their preferred leader\n",
        palette.bold(&status.cluster_id),
        counted(status.brokers.len() as u64, "broker"),
        format_controller(status, palette),
        table.render(palette),
        counted(status.partitions.into(), "partition"),
        thousands(status.under_replicated.into()),
        thousands(status.offline.into()),
        thousands(status.suspect_count.into()),
        thousands(status.recovering.into()),
        thousands(status.reassigning.into()),
        thousands(status.unbalanced.into()),
    );
    let is_upgrading = report.details.iter().any(|details| details.version != report.details[0].version);
    if is_upgrading || output::is_verbose() {
        let has_previous_release =
            report.details.iter().any(|details| details.version == OLDEST_SUPPORTED.to_string());
        page.extend(report.feature_level.as_ref().map(|level| feature_level(level, has_previous_release)));
    }
    for line in brokers::status_lines(report) {
        page.push_str(&match line {
            StatusLine::Warning(text) => format!(" {}\n", palette.warning(&format!("! {text}"))),
            StatusLine::Note(text) => format!(" {text}\n"),
        });
    }
    page
}

/// A broker of the previous release keeps the level from rising. But if that broker responds, it reports a rollback to its own predecessor.
fn feature_level(level: &FeatureLevel, has_previous_release: bool) -> String {
    let oldest = match has_previous_release {
        true => Some(OLDEST_SUPPORTED.to_string()),
        false => level.oldest_rollback.clone(),
    };
    let rollback = match oldest {
        Some(release) => {
            format!("a rollback may work as far as {release}; the manual lists its conditions")
        }
        None => "a rollback is no longer possible".to_owned(),
    };
    format!(" feature level {} supported, {} required   {rollback}\n", level.supported, level.required)
}

fn format_controller(status: &ClusterStatus, palette: Palette) -> String {
    match status.controller {
        // A standalone broker is its own controller, without an election.
        Some(controller) if status.controller_term == 0 => format!("controller {controller}"),
        Some(controller) => format!("controller {controller} (term {})", status.controller_term),
        None => palette.warning("! no controller: nothing can be changed").into_owned(),
    }
}

/// `is_silent`: the broker did not respond, regardless of its state in the metadata.
fn broker_row(status: &BrokerStatus, is_silent: bool, palette: Palette) -> Vec<String> {
    let broker = &status.broker;
    let mut cells = vec![
        broker.id.to_string(),
        format!("{}:{}", broker.host, broker.port),
        broker.rack.clone().unwrap_or_else(|| "-".to_owned()),
        state_name(status.state).to_owned(),
        thousands(status.leads.into()),
        thousands(status.preferred.into()),
        thousands(status.in_sync.into()),
        thousands(status.replicas.into()),
    ];
    cells.extend(
        brokers::remark(status, is_silent).map(|it| palette.warning(&format!("! {it}")).into_owned()),
    );
    cells
}

fn status_json(
    verdict: &HealthSummary,
    report: &ClusterReport,
    leader_imbalance: Option<&str>,
    mirrors: &[MirroredTopic],
    paused: &BTreeMap<String, GroupPause>,
    archive: Option<&ArchiveStatus>,
) -> Value {
    let status = &report.status;
    let suspects = status.suspects.iter().map(
        |it| json!({ "broker": it.broker.0, "topic": it.topic, "partition": it.partition.0, "why": it.why }),
    );
    let mut json = json!({
        "is_well": verdict.is_well,
        "verdict": verdict.text,
        "cluster_id": status.cluster_id,
        "controller": status.controller.map(|id| id.0),
        "controller_term": status.controller_term,
        "voters": brokers_json(&status.voters),
        "learners": brokers_json(&status.learners),
        "brokers": Value::from_iter(status.brokers.iter().map(|broker| broker_json(report, broker))),
        "partitions": status.partitions,
        "under_replicated": status.under_replicated,
        "offline": status.offline,
        "recovering": status.recovering,
        "reassigning": status.reassigning,
        "not_on_preferred_leader": status.unbalanced,
        "leader_imbalance": leader_imbalance,
        "suspect": status.suspect_count,
        "suspect_replicas": Value::from_iter(suspects),
        "not_asked": brokers_json(&status.unasked),
        "findings": Value::from_iter(report.findings.iter().map(finding_json)),
        "mirrors": Value::from_iter(by_source(mirrors).values().map(|topics| summary_json(topics))),
        "paused_groups": paused.iter().map(|(name, pause)| (name.as_str(), PauseJson::from(pause))).collect_map(),
    });
    if let Some(archive) = archive {
        json["archive"] = json!(ArchiveJson::new(archive));
    }
    json["feature_level"] = report.feature_level.as_ref().map_or(Value::Null, |level| {
        json!({ "supported": level.supported, "required": level.required, "oldest_rollback": level.oldest_rollback })
    });
    json
}

fn broker_json(report: &ClusterReport, status: &BrokerStatus) -> Value {
    let id = status.broker.id;
    json!({
        "broker": id.0,
        "host": status.broker.host,
        "port": status.broker.port,
        "rack": status.broker.rack,
        "epoch": status.epoch,
        "state": state_name(status.state),
        "leads": status.leads,
        "preferred": status.preferred,
        "in_sync": status.in_sync,
        "replicas": status.replicas,
        "cannot_write": report.unwritable.iter().find(|it| it.broker == id).map(|it| &it.why),
        "clock_ahead_ms": report.wrong_clocks.iter().find(|it| it.broker == id).map(|it| it.ahead_ms),
        "details": brokers::broker_details(report, id).map(DetailsJson::from),
    })
}

#[derive(Serialize)]
struct DrainJson {
    broker: u32,
    draining: bool,
    /// The number of partitions whose leadership could not be moved.
    leads: Option<u32>,
}

#[derive(Serialize)]
struct RemovedJson {
    broker: u32,
    removed: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, assert_json};
    use quire_client::{Broker, BrokerState, Finding, SuspectReplica, WrongClock};

    fn test_broker(id: u32, state: BrokerState, in_sync: u32) -> BrokerStatus {
        let broker = Broker { id: BrokerId(id), host: "10.0.0.1".into(), port: 9440 + id as u16, rack: None };
        BrokerStatus { broker, epoch: 3, state, leads: 2, preferred: 3, replicas: 8, in_sync }
    }

    #[test]
    fn status_page_shows_warnings() {
        let brokers = vec![
            test_broker(0, BrokerState::Unfenced, 8),
            test_broker(1, BrokerState::Unfenced, 7),
            test_broker(2, BrokerState::Fenced, 0),
        ];
        let suspect = SuspectReplica {
            broker: BrokerId(1),
            topic: "flights".into(),
            partition: quire_client::PartitionIndex(4),
            why: "a sync failed".into(),
        };
        let mut report = ClusterReport::from(ClusterStatus {
            cluster_id: "c-1".into(),
            controller: Some(BrokerId(1)),
            controller_term: 7,
            voters: vec![BrokerId(0), BrokerId(1), BrokerId(2)],
            brokers,
            partitions: 8,
            under_replicated: 8,
            reassigning: 1,
            unbalanced: 2,
            suspect_count: 3,
            suspects: vec![suspect],
            unasked: vec![BrokerId(2)],
            ..ClusterStatus::default()
        });
        report.wrong_clocks = vec![WrongClock::new(BrokerId(1), -7_200_000)];
        assert_eq!(
            format_status(&report, Palette::PLAIN),
            "cluster c-1   3 brokers   controller 1 (term 7)\n \
             BROKER  ADDRESS        RACK  STATE    LEADS  PREFERRED  IN SYNC  REPLICAS\n      \
             0  10.0.0.1:9440  -     serving      2          3        8         8\n      \
             1  10.0.0.1:9441  -     serving      2          3        7         8  ! 1 behind\n      \
             2  10.0.0.1:9442  -     fenced       2          3        0         8  ! does not answer\n \
             8 partitions   8 under-replicated   0 offline   3 suspect   0 recovering   1 reassigning   \
             2 not on their preferred leader\n \
             ! broker 1: its wall clock is 2 hours behind: check NTP on its machine\n \
             ! broker 1: flights partition 4 is suspect: a sync failed\n \
             and 2 more suspect\n \
             the replicas of broker 2 could not be checked: no answer\n"
        );
        let clue = "broker 1 serves at broker 2's address; if 2 is gone for good: \
                    quire cluster rebalance --without 2 --execute, then quire cluster remove 2\n";
        assert!(!format_status(&report, Palette::PLAIN).contains(clue));
        report.status.brokers[1].broker.port = 9442;
        assert!(format_status(&report, Palette::PLAIN).contains(clue));
        report.status.brokers[2].replicas = 0;
        assert!(format_status(&report, Palette::PLAIN).ends_with("gone for good: quire cluster remove 2\n"));
        report.status.controller = None;
        assert!(format_status(&report, Palette::PLAIN).contains("! no controller: nothing can be changed\n"));
    }

    #[test]
    fn feature_level_line_names_the_rollback_target() {
        let mut level = FeatureLevel::default();
        (level.supported, level.required) = (3, 2);
        assert_eq!(
            feature_level(&level, false),
            " feature level 3 supported, 2 required   a rollback is no longer possible\n"
        );
        assert!(feature_level(&level, true).contains(&format!("as far as {OLDEST_SUPPORTED};")));
        level.oldest_rollback = Some("1.2.3".to_owned());
        assert!(feature_level(&level, false).ends_with("as far as 1.2.3; the manual lists its conditions\n"));
    }

    #[test]
    fn json_keeps_its_fields() {
        let mut broker = BrokerStatus { epoch: 4, ..test_broker(1, BrokerState::Draining, 7) };
        broker.broker.rack = Some("rack".into());
        let suspect = SuspectReplica {
            broker: BrokerId(11),
            topic: "flights".into(),
            partition: quire_client::PartitionIndex(12),
            why: "a sync failed".into(),
        };
        let mut report = ClusterReport::from(ClusterStatus {
            cluster_id: "c-1".into(),
            controller: Some(BrokerId(13)),
            controller_term: 14,
            voters: fixtures::brokers(&[15, 16]),
            learners: fixtures::brokers(&[17]),
            brokers: vec![broker, test_broker(2, BrokerState::Fenced, 0)],
            partitions: 18,
            under_replicated: 19,
            offline: 20,
            recovering: 21,
            reassigning: 22,
            unbalanced: 23,
            suspect_count: 24,
            suspects: vec![suspect],
            unasked: fixtures::brokers(&[25]),
        });
        report.wrong_clocks = vec![WrongClock::new(BrokerId(1), -26)];
        let mut finding = Finding::of_client(BrokerId(27), "check", "summary".into(), "detail".into());
        finding.event_number = Some(28);
        report.findings = vec![finding];
        let level = report.feature_level.insert(FeatureLevel::default());
        (level.supported, level.required, level.oldest_rollback) = (29, 30, Some("0.1.1".into()));

        let empty = ClusterReport::default();
        let mut verdict = summarize_with_imbalance(&empty, None);
        (verdict.text, verdict.is_well) = ("verdict".into(), true);
        let (mirrors, paused, archive) = ([fixtures::mirror()], BTreeMap::new(), fixtures::archive());
        let full = status_json(&verdict, &report, Some("imbalance"), &mirrors, &paused, Some(&archive));
        assert_json("cluster-status", [full, status_json(&verdict, &empty, None, &[], &paused, None)]);
    }
}
