//! `quire mirror compare`: reads mirrored topics on both sides as a consumer, and compares records, settings and group offsets.

mod batches;
mod groups;
mod keys;
mod logs;
mod partition;
mod records;
mod report;
use quire_command::advice;
use quire_command::progress::Progress;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Args;
use quire_client::mirror::{MirroredPartition, MirroredTopic, TopicSelection};
use quire_client::{Client, Offset};
use quire_command::choice::ClusterChoice;
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Palette};
use quire_node::mirror_source::settings::copy_settings;
use quire_node::mirror_source::{ResponseError, Source, SourceMetadata, explain};
use quire_protocol::topic_config::{TIMESTAMP_LIMITS, find_noted};
use tokio::task::JoinSet;

use super::sources::ConfigArg;
use logs::{Connections, MirrorLog, SourceLog};
use partition::{PartitionComparison, Promotion};
use report::{PartitionReport, TopicReport, Verdict};

const PARTITIONS_AT_ONCE: usize = 8;

/// The topics to compare.
#[derive(Debug, Args)]
#[command(after_help = "\
Compares the offset, timestamp, key, value and headers of every record that both sides hold. In a compacted topic, each key's last
value must be on both sides. Producers may keep running: the lag of records and group offsets is listed, and is a difference only
after the promotion. Exits with 1 if a topic differs, or could not be compared.")]
pub struct CompareArgs {
    /// The mirrored topics [default: all, including promoted ones]
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    config: ConfigArg,
    #[command(flatten)]
    output: JsonArg,
}

/// The partitions of one source, which the workers take in turn.
struct WorkQueue {
    client: Client,
    source: Arc<Source>,
    metadata: Arc<SourceMetadata>,
    jobs: Vec<PartitionJob>,
    next_job: AtomicUsize,
    progress: Progress,
}

struct PartitionJob {
    /// The position of the topic's report.
    report: usize,
    topic: String,
    partition: MirroredPartition,
    is_forced: bool,
    is_compacted: bool,
    /// The offsets that the progress bar counts.
    offsets: Range<Offset>,
}

pub(super) async fn run(choice: &ClusterChoice, args: &CompareArgs) -> Result<Exit, Failure> {
    let reports =
        connect::with_client(choice, async |client: &Client| compare_topics(client, args).await).await?;
    let printed = reports.iter().try_for_each(|report| match args.output.json {
        true => output::print_json(report),
        false => output::print(&report.render(Palette::stdout())),
    });
    let [equal, different, incomplete] = [Verdict::Equal, Verdict::Different, Verdict::Incomplete]
        .map(|verdict| reports.iter().filter(|report| report.verdict == verdict).count());
    output::note(&format!("topics: {equal} equal, {different} different, {incomplete} incomplete"));
    // A closed pipe must not hide a difference.
    if equal == reports.len() { printed.map(|()| Exit::Done) } else { Ok(Exit::Failed) }
}

async fn compare_topics(client: &Client, args: &CompareArgs) -> Result<Vec<TopicReport>, Failure> {
    let selection =
        if args.topics.is_empty() { TopicSelection::All } else { TopicSelection::Named(args.topics.clone()) };
    let mut topics = client.admin().describe_mirrors(&selection).await?;
    if topics.is_empty() {
        return Err(Failure::failed("there is no mirrored topic to compare")
            .hint(format!("{} creates them", advice!("mirror start"))));
    }
    topics.sort_by(|a, b| a.source.cmp(&b.source));
    let by_source = topics.chunk_by(|a, b| a.source == b.source);
    let sources = by_source.map(|topics| Ok((args.config.source(&topics[0].source)?, topics)));
    let mut all = Vec::new();
    for (source, topics) in sources.collect::<Result<Vec<_>, Failure>>()? {
        let new_report = |topic: &MirroredTopic| TopicReport {
            topic: topic.name.clone(),
            source: topic.source.clone(),
            ..TopicReport::default()
        };
        let mut reports = Vec::from_iter(topics.iter().map(new_report));
        if let Err(why) = compare_source(client, Arc::new(source), topics, &mut reports).await {
            reports.iter_mut().for_each(|report| report.errors.push(why.clone()));
        }
        all.extend(reports);
    }
    all.iter_mut().for_each(TopicReport::set_verdicts);
    Ok(all)
}

async fn compare_source(
    client: &Client,
    source: Arc<Source>,
    topics: &[MirroredTopic],
    reports: &mut [TopicReport],
) -> Result<(), String> {
    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.clone()));
    let metadata = Arc::new(source.metadata(Some(&names)).await.map_err(|error| error.to_string())?);
    let settings = source.topic_settings(&names).await.map_err(|error| error.to_string())?;
    let mut jobs = Vec::new();
    for (position, (topic, report)) in topics.iter().zip(&mut *reports).enumerate() {
        let Some(source_partitions) = compare_identity(topic, &metadata, report) else { continue };
        let local =
            client.admin().describe_topic_at_leaders(&topic.name).await.map_err(|error| error.to_string())?;
        let wanted = match settings.get(&topic.name).unwrap_or(&Err(ResponseError::UnknownTopicOrPartition)) {
            Ok(settings) => copy_settings(settings).settings,
            Err(code) => {
                report.errors.push(format!("the settings were not compared: {}", explain(*code)));
                BTreeMap::new()
            }
        };
        report.differences.extend(compare_settings(&wanted, &local.config));
        let is_compacted = [&wanted, &local.config]
            .iter()
            .filter_map(|side| side.get("cleanup.policy"))
            .any(|it| it.contains("compact"));
        let partitions = topic.partitions.iter().zip(&local.partitions).take(source_partitions);
        jobs.extend(partitions.map(|(partition, log)| PartitionJob {
            report: position,
            topic: topic.name.clone(),
            partition: partition.clone(),
            is_forced: topic.is_forced,
            is_compacted,
            offsets: log.log_start..partition.promotion_offset.unwrap_or(log.high_watermark),
        }));
    }
    let total = jobs.iter().map(|job| job.offsets.end.since(job.offsets.start)).fold(0, u64::saturating_add);
    let progress = Progress::with_total("compare", total);
    let queue =
        Arc::new(WorkQueue { client: client.clone(), source, metadata, jobs, next_job: 0.into(), progress });
    let workers = JoinSet::from_iter((0..PARTITIONS_AT_ONCE).map(|_| Arc::clone(&queue).work()));
    for (position, partition) in workers.join_all().await.into_iter().flatten() {
        reports[position].partitions.push(partition);
    }
    queue.progress.clear();
    let compared = groups::compare_groups(client, &queue.source, topics, reports).await;
    compared.map_err(|why| format!("not all group offsets were compared: {why}"))
}

/// Returns the source's partition count, if it still has the topic that was mirrored.
fn compare_identity(
    topic: &MirroredTopic,
    metadata: &SourceMetadata,
    report: &mut TopicReport,
) -> Option<usize> {
    let (found, wanted) = (&metadata.cluster_id, &topic.source_cluster_id);
    match metadata.topics.get(&topic.name).map(|source| (source, ResponseError::try_from_code(source.error)))
    {
        _ if found != wanted => {
            report.errors.push(format!(
                "the configured source is cluster {found}, but the topic mirrors cluster {wanted}"
            ));
        }
        None | Some((_, Some(ResponseError::UnknownTopicOrPartition))) => {
            report.differences.push("the source no longer has the topic".to_owned());
        }
        Some((_, Some(code))) => {
            report.errors.push(format!("the source does not describe the topic: {}", explain(code)))
        }
        Some((source, None)) if source.id.zip(topic.source_topic_id).is_some_and(|(a, b)| a != b) => {
            report.differences.push("the source's topic was deleted and created again".to_owned());
        }
        Some((source, None)) => {
            let (there, here) = (source.partitions.len(), topic.partitions.len());
            report
                .differences
                .extend((there != here).then(|| format!("partitions: {there} on the source, {here} here")));
            return Some(there);
        }
    }
    None
}

/// Compares the settings that a new mirror would copy, and that have an effect.
fn compare_settings(source: &BTreeMap<String, String>, mirror: &BTreeMap<String, String>) -> Vec<String> {
    let has_effect = |name: &str| find_noted(name).is_none() || TIMESTAMP_LIMITS.contains(&name);
    let copied = source.iter().filter(|(name, _)| *name != "sync" && has_effect(name));
    let differing = copied.filter_map(|(name, there)| {
        let built_in = find_noted(name).map(|setting| setting.default_value());
        let here = mirror.get(name).or(built_in.as_ref()).map_or("unknown", String::as_str);
        (here != there).then(|| format!("{name}: {there} on the source, {here} here"))
    });
    differing.collect()
}

impl WorkQueue {
    async fn work(self: Arc<Self>) -> Vec<(usize, PartitionReport)> {
        let (mut connections, mut reports) = (Connections::default(), Vec::new());
        while let Some(job) = self.jobs.get(self.next_job.fetch_add(1, Ordering::Relaxed)) {
            reports.push((job.report, self.compare_partition(job, &mut connections).await));
        }
        reports
    }

    async fn compare_partition(&self, job: &PartitionJob, connections: &mut Connections) -> PartitionReport {
        let (topic, index, mut counted) = (job.topic.as_str(), job.partition.partition, job.offsets.start);
        let mut on_progress = |reached: Offset| {
            let reached = reached.min(job.offsets.end).max(counted);
            self.progress.advance(reached.since(std::mem::replace(&mut counted, reached)));
        };
        let comparison = PartitionComparison {
            source: SourceLog {
                source: &self.source,
                metadata: Arc::clone(&self.metadata),
                connections,
                topic,
                index: index.0,
            },
            mirror: MirrorLog { client: &self.client, topic, index },
            is_compacted: job.is_compacted,
            is_caught_up: job.partition.is_caught_up,
            promotion: job
                .partition
                .promotion_offset
                .map(|offset| Promotion { offset, is_forced: job.is_forced }),
            on_progress: &mut on_progress,
        };
        let mut report = PartitionReport { partition: index.0, ..comparison.run().await };
        on_progress(job.offsets.end);
        report
            .errors
            .extend(job.partition.halt.iter().map(|halt| format!("copying has halted: {}", halt.message)));
        for gap in job.partition.gaps.iter().filter(|gap| !gap.is_empty()) {
            report.notes.push(format!(
                "offsets {} to {} had lost records at the source before the copy",
                gap.start,
                gap.end.0 - 1
            ));
        }
        report
    }
}
