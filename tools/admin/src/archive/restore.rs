//! `quire archive restore`: brings one topic into a running cluster, or a lost cluster's topics into a new one.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use quire_archive::catalog::Catalog;
use quire_archive::erased::drop_erased;
use quire_archive::group_rewind::rewind_groups;
use quire_archive::lost_users::{RestoredUser, add_later_revocations, list_lost_users};
use quire_archive::restore::{PartitionPlan, list_losses, list_warnings};
use quire_archive::salvage::skip_damage;
use quire_archive::select::{find_whole_point, select_cluster, select_point};
use quire_archive::{ArchiveError, Bucket, BucketUrl};
use quire_client::archive::{RestoreOptions, RestoreReport};
use quire_client::{Client, PartitionIndex};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Align, Palette, Table, counted, one_line, thousands};
use quire_command::{access_preview, advice, connect, time};
use quire_protocol::{Timestamp, limits};
use serde_json::json;

use super::location::{archive_failure, open_bucket};
use crate::preview::PreviewArgs;
use crate::waiting::Waiting;

const PARTITIONS_AT_ONCE: usize = 16;
const BROKER_WAIT_MAX: Duration = Duration::from_secs(5);
/// Compacted topics are downloaded first, which can take longer. The cluster then takes the checkpoint by itself.
const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(60);

/// Which archive to restore.
#[derive(Debug, Args)]
#[command(after_help = "\
Without --topic, start a new cluster with the same [archive] settings first. The lost cluster must never run again.
The command can be repeated after an interruption. It exits with 1 if it reports lost records from before the restore point.

Examples:
  quire archive restore s3://backups/quire --topic orders --at 2h --as orders-before
  quire archive restore s3://backups/quire --dry-run
  quire archive restore s3://backups/quire
  quire archive restore /mnt/archive --replicas 1")]
pub struct RestoreArgs {
    /// The brokers' archive.url
    url: BucketUrl,
    /// The lost cluster's id, if the archive holds several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Take the last restore point up to this time (2013-06-13T08:00Z) or age (2h) [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = time::parse_time_or_age)]
    at: Option<Timestamp>,
    /// Copy only this topic, into the running cluster
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// The name of that copy, if the topic still exists
    #[arg(long = "as", value_name = "NAME", requires = "topic")]
    new_name: Option<String>,
    /// Restore the intact records of damaged partitions, and name each gap
    #[arg(long)]
    skip_damaged: bool,
    /// Give every topic this many replicas [default: as many as it had]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=limits::REPLICAS_MAX as i64))]
    replicas: Option<u32>,
    /// Only show each partition's last offset and time; this needs no broker
    #[arg(long)]
    dry_run: bool,
    /// With --dry-run: a broker's configuration, for the bucket's endpoint and keys
    #[arg(long, value_name = "FILE", requires = "dry_run", value_parser = path_parser())]
    config: Option<PathBuf>,
    /// Do not ask if the name of --as opens the records to more users; a script needs this in that case
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &RestoreArgs) -> Result<Exit, Failure> {
    match args.dry_run {
        true => {
            preview_new_name(choice, args).await;
            preview(args).await
        }
        false => connect::with_client(choice, async |client| restore(client, args).await).await,
    }
}

/// Only a broker has the current permissions, but a dry run must also work without one.
async fn preview_new_name(choice: &ClusterChoice, args: &RestoreArgs) {
    let Some((topic, name)) = args.topic.as_ref().zip(args.new_name.as_ref()) else { return };
    let print = async |client: &Client| {
        Ok(access_preview::print(client, access_preview::copy_of(topic, name), true).await)
    };
    if let Ok(profile) = choice.load() {
        connect::wait_for_lookups(&profile).await;
    }
    if !matches!(tokio::time::timeout(BROKER_WAIT_MAX, connect::with_client(choice, print)).await, Ok(Ok(_)))
    {
        output::note(
            "note: no broker was reached, so it was not checked to whom the new name opens the records",
        );
    }
}

async fn restore(client: &Client, args: &RestoreArgs) -> Result<Exit, Failure> {
    if let Some((topic, name)) = args.topic.as_ref().zip(args.new_name.as_ref()) {
        PreviewArgs { dry_run: false, yes: args.yes }
            .review(client, access_preview::copy_of(topic, name))
            .await?;
    }

    let (admin, url, mut waiting) = (client.admin(), args.url.to_string(), Waiting::new(None));
    let mut options = RestoreOptions::default();
    (options.cluster_id, options.replicas, options.at) = (args.cluster.clone(), args.replicas, args.at);
    (options.topic, options.new_name, options.skips_damage) =
        (args.topic.clone(), args.new_name.clone(), args.skip_damaged);
    let restored = admin.restore_archive_with(&url, options, |step| waiting.show(step)).await;
    let mut report = restored.map_err(|error| match error.is_retriable() {
        true => Failure::from(error).hint("repeat the command to continue the restore"),
        false => error.into(),
    })?;
    // A checkpoint shows that every partition serves, and lets this cluster be restored in turn.
    if report.topics > 0
        && args.topic.is_none()
        && let Err(error) = admin.checkpoint_archive(CHECKPOINT_TIME_MAX, |reason| waiting.show(reason)).await
    {
        report.warnings.push(format!(
            "this cluster has no checkpoint of its own yet; '{}' waits for one: {error}",
            advice!("archive checkpoint")
        ));
    }
    drop(waiting);
    print_report(args, &report)?;
    Ok(exit_for(&report.errors, report.has_losses))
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
        describe_moment(args, &report.cluster_id, report.moment),
        counted(report.topics, "topic"),
        counted(report.partitions, "partition"),
        output::bytes(report.bytes),
        counted(report.groups, "group"),
        counted(report.aborted_transactions, "open transaction"),
        format_problems(&report.warnings, &report.errors)
    ))?;
    if args.topic.is_none() {
        output::note(&format!(
            "keep {}/{}: this cluster reads its history from there; '{}' removes what it does not need",
            args.url.to_string().trim_end_matches('/'),
            one_line(&report.cluster_id),
            advice!("archive prune")
        ));
        output::note(
            "next: create the users again, and restart the applications; permissions, revocations and quotas are restored",
        );
    }
    Ok(())
}

/// Returns the catalog as a restore would use it, and the warnings about that choice.
async fn choose_catalog(bucket: &dyn Bucket, args: &RestoreArgs) -> Result<(Catalog, Vec<String>), Failure> {
    let cluster = select_cluster(bucket, args.cluster.as_deref(), None).await.map_err(archive_failure)?;
    let mut catalog = select_point(bucket, &cluster, args.at).await.map_err(archive_failure)?;
    if let Some(name) = args.topic.as_ref().filter(|name| !catalog.keep_only(name)) {
        let (time, name) = (time::show(catalog.time), one_line(name));
        return Err(Failure::failed(format!("the restore point of {time} has no topic \"{name}\""))
            .hint(format!("'{}' lists the others, and --at takes one", advice!("archive points"))));
    }
    let mut warnings = Vec::new();
    if args.at.is_none()
        && !args.skip_damaged
        && let Some((whole, warning)) =
            find_whole_point(bucket, &catalog, args.topic.as_deref()).await.map_err(archive_failure)?
    {
        catalog = whole;
        warnings.push(warning);
    }
    if args.topic.is_none() {
        add_later_revocations(bucket, &mut catalog).await.map_err(|error| Failure::failed(error.message))?;
    }
    let erased = drop_erased(bucket, &mut catalog).await.map_err(archive_failure)?;
    if let (Some(_), Some(why)) = (&args.topic, erased.first()) {
        return Err(Failure::failed(one_line(why)));
    }
    warnings.extend(erased);
    warnings.extend(rewind_groups(bucket, &mut catalog).await.map_err(archive_failure)?);
    if args.skip_damaged {
        warnings.extend(skip_damage(bucket, &mut catalog).await.map_err(archive_failure)?);
    }
    Ok((catalog, warnings))
}

async fn preview(args: &RestoreArgs) -> Result<Exit, Failure> {
    let bucket = open_bucket(&args.url, args.config.as_deref())?;
    let (catalog, mut warnings) = choose_catalog(&*bucket, args).await?;
    let (bucket, catalog) = (&*bucket, &catalog);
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
                errors.push(format!("topic \"{topic}\" cannot be restored: {error}; --skip-damaged restores its intact records"));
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
    let moment = catalog.cut.as_ref().map(|cut| cut.time);
    let restored_as =
        |name: &str| if catalog.is_revoked(name) { RestoredUser::Revoked } else { RestoredUser::Missing };
    warnings.extend(
        list_warnings(catalog)
            .into_iter()
            .chain(list_lost_users(catalog, restored_as).into_iter().map(output::with_cluster_flags)),
    );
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
            describe_moment(args, &catalog.cluster_id, moment)
        ))?;
    }
    Ok(exit_for(&errors, !list_losses(catalog).is_empty()))
}

fn describe_moment(args: &RestoreArgs, cluster: &str, moment: Option<Timestamp>) -> String {
    let when = moment.map_or_else(|| "its last uploads".to_owned(), time::show);
    let what = match (&args.topic, &args.new_name) {
        (Some(topic), Some(name)) => format!("topic {topic} under the name {name},"),
        (Some(topic), None) => format!("topic {topic}"),
        (None, _) => format!("cluster {cluster}"),
    };
    format!("{} as of {when}; its later records are not restored", one_line(&what))
}

fn format_problems(warnings: &[String], errors: &[String]) -> String {
    let palette = Palette::stdout();
    let warnings =
        warnings.iter().map(|line| format!("{} {}\n", palette.warning("warning:"), one_line(line)));
    warnings
        .chain(errors.iter().map(|line| format!("{} {}\n", palette.bad("error:"), one_line(line))))
        .collect()
}

fn exit_for(errors: &[String], has_losses: bool) -> Exit {
    if errors.is_empty() && !has_losses { Exit::Done } else { Exit::Failed }
}
