//! `quire archive verify`: checks everything that a restore would use, without a broker.

use std::path::PathBuf;

use clap::Args;
use futures_util::{StreamExt, stream};
use quire_archive::catalog::{self, Catalog};
use quire_archive::verify::verify_with_progress;
use quire_archive::{ArchiveError, Bucket, BucketError, BucketUrl};
use quire_command::advice;
use quire_command::failure::{Exit, Failure};
use quire_command::flags::{JsonArg, path_parser};
use quire_command::output::{self, Palette, counted, one_line};
use quire_command::progress::Progress;
use quire_command::time;
use quire_protocol::{PartitionIndex, Timestamp, TopicPartition};
use serde::Serialize;

use super::location::open_bucket;

const CONCURRENT_PARTITIONS: usize = 4;

/// The arguments of `archive verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// The archive: s3://BUCKET/PREFIX or a directory
    url: BucketUrl,
    /// Check only the cluster with this id [default: every cluster in the archive]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// A broker's configuration file with the bucket's endpoint and keys [default: only the variables QUIRE_ARCHIVE_* and AWS_*]
    #[arg(short, long, value_name = "FILE", value_parser = path_parser())]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: JsonArg,
}

/// The result for one cluster.
#[derive(Default, Serialize)]
struct Report {
    cluster_id: String,
    cut_time: Option<i64>,
    topics: u64,
    objects: u64,
    bytes: u64,
    damage: Vec<Damage>,
}

#[derive(Serialize)]
struct Damage {
    topic: Option<String>,
    partition: Option<u32>,
    object: String,
    first_offset: Option<u64>,
    last_offset: Option<u64>,
    message: String,
}

pub(super) async fn run(args: &VerifyArgs) -> Result<Exit, Failure> {
    let bucket = open_bucket(&args.url, args.config.as_deref())?;
    let mut exit = Exit::Done;
    for cluster_id in choose_clusters(&*bucket, args).await? {
        let mut report = Report { cluster_id, ..Report::default() };
        let checked = match catalog::load_newest(&*bucket, &report.cluster_id).await {
            Ok(Some(catalog)) => report.check(&*bucket, &catalog).await,
            Ok(None) => return Err(Failure::failed("a catalog was removed during the check")),
            Err(error) => report.add(None, &error),
        };
        if let Err(error) = checked {
            report.damage.iter().for_each(|damage| output::note(&damage.render()));
            return Err(Failure::failed(format!("the check is incomplete: {error}")));
        }
        match args.output.json {
            true => output::print_json(&report)?,
            false => output::print(&report.render(Palette::stdout()))?,
        }
        if !report.damage.is_empty() {
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}

async fn choose_clusters(bucket: &dyn Bucket, args: &VerifyArgs) -> Result<Vec<String>, Failure> {
    let clusters = catalog::clusters(bucket).await.map_err(|error| Failure::failed(error.to_string()))?;
    match &args.cluster {
        _ if clusters.is_empty() => {
            Err(Failure::failed(format!("{} has no catalog", args.url)).hint(format!(
                "name the brokers' archive.url, not a cluster's folder in it; '{}' writes a catalog at once",
                advice!("archive checkpoint")
            )))
        }
        None => Ok(clusters),
        Some(id) if clusters.contains(id) => Ok(vec![id.clone()]),
        Some(id) => {
            Err(Failure::failed(format!("{} has no catalog of the cluster {}", args.url, one_line(id)))
                .hint(format!("its clusters are: {}", one_line(&clusters.join(", ")))))
        }
    }
}

impl Report {
    async fn check(&mut self, bucket: &dyn Bucket, catalog: &Catalog) -> Result<(), BucketError> {
        self.cut_time = catalog.cut.as_ref().map(|cut| cut.time.0);
        self.topics = catalog.topics.len() as u64;
        let heads =
            catalog.topics.iter().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.head);
        let progress = Progress::for_input(Some(heads.map(|head| head.bytes).sum()));
        let (advance, mut checks) = (&|bytes| progress.advance(bytes), Vec::new());
        for topic in &catalog.topics {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let Some(head) = &partition.head else { continue };
                let id = TopicPartition { topic: topic.id, partition: PartitionIndex(index) };
                checks.push(async move {
                    ((&*topic.name, index), verify_with_progress(bucket, id, head, advance).await)
                });
            }
        }
        let mut results = stream::iter(checks).buffered(CONCURRENT_PARTITIONS);
        while let Some((place, verified)) = results.next().await {
            let verified = verified?;
            self.objects += verified.objects;
            self.bytes += verified.bytes;
            verified.damage.iter().try_for_each(|error| self.add(Some(place), error))?;
        }
        Ok(())
    }

    /// Notes damage in a topic's partition or in the catalog, and passes a failure of the bucket on.
    fn add(&mut self, place: Option<(&str, u32)>, error: &ArchiveError) -> Result<(), BucketError> {
        let (name, offsets) = match error {
            ArchiveError::Bucket(error) => return Err(error.clone()),
            ArchiveError::Damaged { name, offsets, .. } => {
                (name, Some(offsets).filter(|offsets| !offsets.is_empty()))
            }
        };
        self.damage.push(Damage {
            topic: place.map(|(topic, _)| topic.to_owned()),
            partition: place.map(|(_, partition)| partition),
            object: name.to_string(),
            first_offset: offsets.map(|offsets| offsets.start.0),
            last_offset: offsets.map(|offsets| offsets.end.0 - 1),
            message: error.to_string(),
        });
        Ok(())
    }

    fn render(&self, palette: Palette) -> String {
        let mut text: String = self.damage.iter().map(|damage| damage.render() + "\n").collect();
        let verdict = if self.damage.is_empty() { palette.good("intact") } else { palette.bad("damaged") };
        let (topics, objects) = (counted(self.topics, "topic"), counted(self.objects, "object"));
        let (cluster, size) = (one_line(&self.cluster_id), output::bytes(self.bytes));
        text +=
            &format!("The archive of cluster {cluster} is {verdict}: checked {topics}, {objects}, {size}.\n");
        match self.cut_time {
            Some(moment) => {
                text + &format!("Its last checkpoint is from {}.\n", time::show(Timestamp(moment)))
            }
            None => text + "It has no checkpoint to restore.\n",
        }
    }
}

impl Damage {
    fn render(&self) -> String {
        one_line(&match self.topic.as_ref().zip(self.partition) {
            Some((topic, partition)) => format!("{topic}, partition {partition}: {}", self.message),
            None => self.message.clone(),
        })
    }
}
