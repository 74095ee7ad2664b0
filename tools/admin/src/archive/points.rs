//! `quire archive points`: lists a cluster's restore points.

use std::path::PathBuf;

use clap::Args;
use quire_archive::points::RestorePoint;
use quire_archive::select::{SelectError, select_cluster};
use quire_archive::{BucketUrl, catalog};
use quire_command::choice::ClusterChoice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Align, Palette, Table, one_line};
use quire_command::{advice, connect, time};
use serde_json::json;

use super::location::{archive_failure, open_bucket};

/// The cluster whose restore points are listed.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire archive points
  quire archive points s3://backups/quire --config broker.toml")]
pub struct PointsArgs {
    /// The archive: s3://BUCKET/PREFIX or a directory [default: the running cluster's]
    url: Option<BucketUrl>,
    /// The cluster's id, if the archive holds several
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// A broker's configuration file with the bucket's endpoint and keys [default: only the variables QUIRE_ARCHIVE_* and AWS_*]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: JsonArg,
}

pub(super) async fn run(choice: &ClusterChoice, args: &PointsArgs) -> Result<Exit, Failure> {
    let (url, own) = match &args.url {
        Some(url) => (url.clone(), None),
        None => find_archive(choice).await?,
    };
    let bucket = open_bucket(&url, args.config.as_deref())?;
    let cluster = select_cluster(&*bucket, args.cluster.as_deref().or(own.as_deref()), None)
        .await
        .map_err(archive_failure)?;
    let newest = catalog::load_intact(&*bucket, &cluster, u64::MAX).await.map_err(archive_failure)?;
    let newest = newest.ok_or_else(|| archive_failure(SelectError::Empty))?;
    let last =
        RestorePoint { time: newest.time, is_checkpoint: newest.is_checkpoint, ..RestorePoint::default() };
    let points = newest.earlier.iter().chain([&last]);
    if args.output.json {
        for point in points {
            let next_change = Some(&point.next_change).filter(|change| !change.is_empty());
            output::print_json(
                &json!({ "cluster_id": cluster, "time": point.time.0, "checkpoint": point.is_checkpoint, "next_change": next_change }),
            )?;
        }
        return Ok(Exit::Done);
    }
    let mut table =
        Table::new(&[("RESTORE POINT", Align::Left), ("AGE", Align::Right), ("NOTE", Align::Left)]);
    for point in points {
        let age = std::time::Duration::from_millis(time::now().0.saturating_sub(point.time.0).max(0) as u64);
        let checkpoint = point.is_checkpoint.then(|| "checkpoint".to_owned());
        let change = (!point.next_change.is_empty())
            .then(|| format!("the last before {}", one_line(&point.next_change)));
        table.row(vec![
            time::show(point.time),
            time::format_duration(age),
            Vec::from_iter(checkpoint.into_iter().chain(change)).join("; "),
        ]);
    }
    output::print(&format!("cluster {}\n{}", one_line(&cluster), table.render(Palette::stdout())))?;
    output::note(&format!(
        "to bring one topic back: {}",
        advice!("archive restore {} --cluster {} --topic NAME --at TIME --as NEW", url, cluster)
    ));
    Ok(Exit::Done)
}

/// Returns the running cluster's archive and id.
async fn find_archive(choice: &ClusterChoice) -> Result<(BucketUrl, Option<String>), Failure> {
    connect::with_client(choice, async |client| {
        let url = client.admin().describe_archive(&[]).await?.url.and_then(|url| url.parse().ok());
        let url = url.ok_or_else(|| {
            Failure::failed("the cluster has no archive.url, or you are not an administrator")
                .hint(format!("name the archive: {}", advice!("archive points URL")))
        })?;
        Ok((url, Some(client.admin().describe_cluster().await?.cluster_id)))
    })
    .await
}
