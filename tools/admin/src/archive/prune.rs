//! `quire archive prune`: removes the objects of a lost cluster that no other cluster needs.

use std::path::PathBuf;

use clap::Args;
use quire_archive::clusters::{self, ClusterSummary};
use quire_archive::prune::PrunePlan;
use quire_archive::{Bucket, BucketUrl};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, counted, one_line};
use quire_command::time;
use serde_json::json;

use super::location::{archive_failure, open_bucket};
use crate::question;

/// The cluster to prune.
#[derive(Debug, Args)]
#[command(after_help = "\
A restored cluster reads its history from the lost cluster's folder, until retention has passed it. Those objects stay.
The pruned cluster cannot be restored again, and must never run again.

Examples:
  quire archive prune s3://backups/quire
  quire archive prune s3://backups/quire --cluster ID --dry-run")]
pub struct PruneArgs {
    /// The archive: s3://BUCKET/PREFIX or a directory
    url: BucketUrl,
    /// The lost cluster's id [default: only list the archive's clusters]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Only show what is still needed, and by which clusters
    #[arg(long)]
    dry_run: bool,
    /// Do not ask; required without a terminal
    #[arg(short, long)]
    yes: bool,
    /// A broker's configuration file with the bucket's endpoint and keys [default: only the variables QUIRE_ARCHIVE_* and AWS_*]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(args: &PruneArgs) -> Result<Exit, Failure> {
    let bucket = &*open_bucket(&args.url, args.config.as_deref())?;
    let folders = bucket.list_folders("").await.map_err(archive_failure)?;
    let Some(id) = &args.cluster else { return list_clusters(bucket, folders, args).await };
    if !folders.contains(id) {
        return Err(Failure::failed(format!("the archive has no cluster \"{}\"", one_line(id)))
            .hint(format!("list its clusters: {}", advice!("archive prune {}", args.url))));
    }
    let summary = ClusterSummary::load(bucket, id.clone()).await.map_err(archive_failure)?;
    if let Some(until) = summary.running_until.filter(|until| *until >= time::now())
        && !args.dry_run
    {
        return Err(Failure::failed(format!("cluster {} may still run", one_line(&summary.to_string())))
            .hint(format!("if it is lost, repeat the command after {}", time::show_seconds(until))));
    }
    let plan = PrunePlan::load(bucket, id).await.map_err(archive_failure)?;
    if summary.is_older_release && plan.descendants.is_empty() && !args.dry_run {
        return Err(Failure::failed(format!(
            "cluster {} ran 0.1.3, so the bucket does not show whether it still runs",
            one_line(id)
        ))
        .hint("if it is lost and you do not need its backup, delete its folder yourself"));
    }
    let (unneeded, needed) = (plan.unneeded.len() as u64, plan.needed as u64);
    let needed_by = Vec::from_iter(plan.needed_by.iter().cloned());
    let rest = match needed {
        0 => "no other cluster needs any".to_owned(),
        _ => format!("{} stay for cluster {}", counted(needed, "object"), one_line(&needed_by.join(", "))),
    };
    let objects = format!("{} of cluster {}", counted(unneeded, "object"), one_line(&summary.to_string()));
    if !args.dry_run && unneeded > 0 {
        if !args.yes {
            question::require_confirmation(
                &format!("remove {objects}, and with them its backup?"),
                "nothing removed",
            )?;
        }
        plan.apply(bucket)
            .await
            .map_err(|error| archive_failure(error).hint("repeat the command to continue"))?;
    }
    match args.output.json {
        true => output::print_json(
            &json!({ "cluster_id": id, "unneeded": unneeded, "needed": needed, "needed_by": needed_by, "dry_run": args.dry_run }),
        )?,
        false => output::print(&format!(
            "{} {objects}; {rest}\n",
            if args.dry_run { "would remove" } else { "removed" }
        ))?,
    }
    Ok(Exit::Done)
}

async fn list_clusters(bucket: &dyn Bucket, folders: Vec<String>, args: &PruneArgs) -> Result<Exit, Failure> {
    for summary in clusters::summarize(bucket, folders).await.map_err(archive_failure)? {
        let may_run = summary.running_until.is_some_and(|until| until >= time::now());
        match args.output.json {
            true => output::print_json(&json!({
                "cluster_id": summary.id,
                "restored_from": summary.restored_from(),
                "active_at": summary.active_at.map(|time| time.0),
                "running": may_run,
            }))?,
            false => output::print(&format!(
                "{}{}\n",
                one_line(&summary.to_string()),
                if may_run { "   running" } else { "" }
            ))?,
        }
    }
    output::note("nothing removed; name a lost cluster with --cluster ID");
    Ok(Exit::Done)
}
