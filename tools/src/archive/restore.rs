//! `quire archive restore`: brings a lost cluster's archived topics into a new cluster.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use quire_archive::restore::{PartitionPlan, list_warnings, select_catalog};
use quire_archive::{ArchiveError, BucketUrl};
use quire_client::archive::RestoreReport;
use quire_client::{Client, PartitionIndex};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Align, Palette, Table, counted, one_line, thousands};
use quire_command::{connect, time};
use quire_protocol::{Timestamp, limits};
use serde_json::json;

use super::location::open_bucket;
use crate::waiting::Waiting;

const PARTITIONS_AT_ONCE: usize = 16;
/// Compacted topics are downloaded first, which can take longer. The cluster then takes the checkpoint by itself.
const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(60);

/// Which archive to restore.
#[derive(Debug, Args)]
#[command(after_help = "\
Start a new cluster with the same [archive] settings first. The lost cluster must never run again.
The command can be repeated after an interruption.

Examples:
  quire archive restore s3://backups/quire --dry-run
  quire archive restore s3://backups/quire
  quire archive restore /mnt/archive --replicas 1")]
pub struct RestoreArgs {
    /// The brokers' archive.url
    url: BucketUrl,
    /// The lost cluster's id, if the archive holds several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Give every topic this many replicas [default: as many as it had]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=limits::REPLICAS_MAX as i64))]
    replicas: Option<u32>,
    /// Only show each partition's last offset and time; this needs no broker
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: a broker's configuration, for the bucket's endpoint and keys
    #[arg(long, value_name = "FILE", requires = "dry_run", value_parser = path_parser())]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &RestoreArgs) -> Result<Exit, Failure> {
    match args.dry_run {
        true => preview(args).await,
        false => connect::with_client(choice, async |client| restore(client, args).await).await,
    }
}

async fn restore(client: &Client, args: &RestoreArgs) -> Result<Exit, Failure> {
    let (admin, url, mut waiting) = (client.admin(), args.url.to_string(), Waiting::new(None));
    let restored =
        admin.restore_archive(&url, args.cluster.as_deref(), args.replicas, |step| waiting.show(step)).await;
    let mut report = restored.map_err(|error| match error.is_retriable() {
        true => Failure::from(error).hint("repeat the command to continue the restore"),
        false => error.into(),
    })?;
    // A checkpoint shows that every partition serves, and lets this cluster be restored in turn.
    if report.topics > 0
        && let Err(error) = admin.checkpoint_archive(CHECKPOINT_TIME_MAX, |reason| waiting.show(reason)).await
    {
        report.warnings.push(format!(
            "this cluster has no checkpoint of its own yet; 'quire archive checkpoint' waits for one: {error}"
        ));
    }
    drop(waiting);
    print_report(args, &report)?;
    Ok(exit_for(&report.errors))
}

fn print_report(args: &RestoreArgs, report: &RestoreReport) -> Result<(), Failure> {
    if args.output.json {
        return output::print_json(&json!({
            "cluster_id": report.cluster_id,
            "cut_time": report.moment.map(|it| it.0),
            "topics": report.topics,
            "partitions": report.partitions,
            "bytes": report.bytes,
            "groups": report.groups,
            "aborted_transactions": report.aborted_transactions,
            "warnings": report.warnings,
            "errors": report.errors,
        }));
    }
    output::print(&format!(
        "restored {}\n {}   {}   {}   {}   {} aborted\n{}",
        describe_moment(&report.cluster_id, report.moment),
        counted(report.topics, "topic"),
        counted(report.partitions, "partition"),
        output::bytes(report.bytes),
        counted(report.groups, "group"),
        counted(report.aborted_transactions, "open transaction"),
        format_problems(&report.warnings, &report.errors)
    ))?;
    output::note(&format!(
        "keep {}/{}, and the folders of any clusters that it was restored from: this cluster reads its history from there",
        args.url.to_string().trim_end_matches('/'),
        one_line(&report.cluster_id)
    ));
    output::note(
        "next: create the users again, and restart the applications; permissions and quotas are restored",
    );
    Ok(())
}

async fn preview(args: &RestoreArgs) -> Result<Exit, Failure> {
    let bucket = open_bucket(&args.url, args.config.as_deref())?;
    let selected = select_catalog(&*bucket, args.cluster.as_deref(), None).await;
    let (bucket, catalog) =
        (&*bucket, &selected.map_err(|error| Failure::failed(one_line(&error.to_string())))?);
    let mut loads = Vec::new();
    for topic in &catalog.topics {
        for index in 0..topic.partitions.len() as u32 {
            loads.push(async move {
                (
                    &*topic.name,
                    index,
                    PartitionPlan::load(bucket, catalog, topic, PartitionIndex(index)).await,
                )
            });
        }
    }
    let mut loads = stream::iter(loads).buffered(PARTITIONS_AT_ONCE);
    let numbers =
        ["PART", "FIRST OFFSET", "LAST OFFSET", "LAST APPEND", "TO ABORT"].map(|name| (name, Align::Right));
    let mut table = Table::new(&[&[("TOPIC", Align::Left)][..], &numbers[..]].concat());
    let (mut partitions, mut errors) = (Vec::new(), Vec::new());
    while let Some((topic, index, plan)) = loads.next().await {
        let plan = match plan {
            Ok(plan) => plan,
            Err(ArchiveError::Bucket(error)) => return Err(Failure::failed(error.message)),
            Err(error) => {
                errors.push(format!("topic \"{topic}\" cannot be restored: {error}"));
                continue;
            }
        };
        let (first, last) =
            (!plan.offsets.is_empty()).then(|| (plan.offsets.start.0, plan.offsets.end.0 - 1)).unzip();
        let (appended, open) = (plan.last_append_time().map(time::show), plan.open.len());
        partitions.push(json!({
            "topic": topic,
            "partition": index,
            "first_offset": first,
            "last_offset": last,
            "last_append_time": appended,
            "open_transactions": open,
        }));
        let [first, last, appended] = [first.map(thousands), last.map(thousands), appended]
            .map(|it| it.unwrap_or_else(|| "-".to_owned()));
        table.row(vec![one_line(topic), index.to_string(), first, last, appended, open.to_string()]);
    }
    let (moment, warnings) = (catalog.cut.as_ref().map(|cut| cut.time), list_warnings(catalog));
    if args.output.json {
        output::print_json(&json!({
            "cluster_id": &*catalog.cluster_id,
            "cut_time": moment.map(|it| it.0),
            "plan": partitions,
            "warnings": warnings,
            "errors": errors,
        }))?;
    } else {
        let (table, problems) = (table.render(Palette::stdout()), format_problems(&warnings, &errors));
        output::print(&format!(
            "would restore {}\n{table}{problems}",
            describe_moment(&catalog.cluster_id, moment)
        ))?;
    }
    Ok(exit_for(&errors))
}

fn describe_moment(cluster: &str, moment: Option<Timestamp>) -> String {
    let when = moment.map_or_else(|| "its last uploads".to_owned(), time::show);
    format!("cluster {} as of {when}; its later records are not restored", one_line(cluster))
}

fn format_problems(warnings: &[String], errors: &[String]) -> String {
    let palette = Palette::stdout();
    let warnings =
        warnings.iter().map(|line| format!("{} {}\n", palette.warning("warning:"), one_line(line)));
    warnings
        .chain(errors.iter().map(|line| format!("{} {}\n", palette.bad("error:"), one_line(line))))
        .collect()
}

fn exit_for(errors: &[String]) -> Exit {
    if errors.is_empty() { Exit::Done } else { Exit::Failed }
}
