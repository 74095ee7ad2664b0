//! `quire topic list`: lists topics with their numbers of offsets and sizes.

use std::time::Duration;

use clap::Args;
use futures_util::{StreamExt, stream};
use quire_client::mirror::{MirroredTopic, TopicSelection};
use quire_client::{Client, TopicDescription, TopicSummary};
use quire_command::advice;
use quire_command::archive::{ArchiveTotals, find_enabled};
use quire_command::failure::Failure;
use quire_command::flags::JsonArg;
use quire_command::mirror::{CopySummary, find_read_only};
use quire_command::output::{self, Align, Palette, Table, counted, thousands};
use quire_command::topic::partitions::{is_count_known, offset_count_cell, total_offsets};
use quire_protocol::{CollectBTree, is_internal_topic};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

use crate::mirror::summary_json;

const DESCRIBES_AT_ONCE: usize = 32;
/// The time limit for describing all topics. Figures that arrive later are omitted.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Which topics to list.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Include internal topics (--json always has them)
    #[arg(short, long)]
    all: bool,
    /// List the deleted topics that 'quire topic undelete' can bring back
    #[arg(long, conflicts_with = "all")]
    deleted: bool,
    #[command(flatten)]
    output: JsonArg,
}

/// A topic, with its description if that arrived in time.
struct ListedTopic {
    summary: TopicSummary,
    description: Option<TopicDescription>,
    mirror: Option<MirroredTopic>,
    archived_bytes: Option<u64>,
}

impl ListedTopic {
    fn is_internal(&self) -> bool {
        is_internal_topic(&self.summary.name)
    }

    /// Returns the description if every partition's leader responded.
    fn full_description(&self) -> Option<&TopicDescription> {
        self.description.as_ref().filter(|topic| is_count_known(topic))
    }

    fn size_bytes(&self) -> Option<u64> {
        Some(self.full_description()?.partitions.iter().map(|partition| partition.size_bytes).sum())
    }
}

pub(super) async fn run(client: &Client, args: &ListArgs) -> Result<(), Failure> {
    if args.deleted {
        return super::undelete::list(client, &args.output).await;
    }
    let mut topics = client.admin().list_topics().await?;
    if !args.all && !args.output.json {
        topics.retain(|topic| !is_internal_topic(&topic.name));
    }
    let admin = client.admin();
    let until = Instant::now() + DESCRIBE_TIMEOUT;
    let describes = topics.into_iter().map(async |summary| {
        let description =
            timeout_at(until, admin.describe_topic_at_leaders(&summary.name)).await.ok().and_then(Result::ok);
        ListedTopic { summary, description, mirror: None, archived_bytes: None }
    });
    let described = stream::iter(describes).buffered(DESCRIBES_AT_ONCE).collect::<Vec<_>>();
    let (mut topics, mirrors, archive) =
        tokio::join!(described, find_read_only(&admin, &TopicSelection::All), find_enabled(&admin));
    let mut mirrors = mirrors.into_iter().map(|it| (it.name.clone(), it)).collect_map();
    let archived = archive.iter().flat_map(|it| &it.topics).map(|it| (&it.name, it)).collect_map();
    for topic in &mut topics {
        topic.mirror = mirrors.remove(&topic.summary.name);
        topic.archived_bytes =
            archived.get(&topic.summary.name).map(|it| ArchiveTotals::of(&it.partitions).bytes);
    }
    if args.output.json {
        return topics.iter().try_for_each(|topic| output::print_json(&listed_json(topic)));
    }
    if topics.is_empty() {
        output::note(&format!("no topics yet   next: {}", advice!("topic create NAME --partitions 8")));
        return Ok(());
    }
    output::print(&build_table(&topics).render(Palette::stdout()))?;
    let unknown = topics.iter().filter(|topic| topic.full_description().is_none()).count() as u64;
    if unknown > 0 {
        output::note(&format!(
            "the leaders of {} did not all answer: {}",
            counted(unknown, "topic"),
            advice!("cluster status")
        ));
    }
    Ok(())
}

fn build_table(topics: &[ListedTopic]) -> Table {
    let mut table = Table::new(&[
        ("TOPIC", Align::Left),
        ("PARTITIONS", Align::Right),
        ("REPLICAS", Align::Right),
        ("OFFSETS", Align::Right),
        ("SIZE", Align::Right),
        ("ARCHIVED", Align::Right),
    ])
    .optional_columns(&["REPLICAS", "PARTITIONS", "ARCHIVED", "SIZE"]);
    for topic in topics {
        table.row(vec![
            topic.summary.name.clone(),
            thousands(topic.summary.partitions.into()),
            topic.summary.replicas.to_string(),
            topic.full_description().and_then(offset_count_cell).unwrap_or_else(|| "-".to_owned()),
            topic.size_bytes().map_or_else(|| "-".to_owned(), output::bytes),
            topic.archived_bytes.map_or_else(|| "-".to_owned(), output::bytes),
            topic
                .mirror
                .as_ref()
                .map(|it| format!("mirror of {}: {}", it.source, CopySummary::of([it]).text()))
                .unwrap_or_default(),
        ]);
    }
    if topics.iter().any(|topic| topic.archived_bytes.is_some()) {
        table
    } else {
        table.without_column("ARCHIVED")
    }
}

fn listed_json(topic: &ListedTopic) -> Value {
    let mut json = json!({
        "name": topic.summary.name,
        "id": topic.summary.id.to_string(),
        "partitions": topic.summary.partitions,
        "replicas": topic.summary.replicas,
        "internal": topic.is_internal(),
        "records": topic.full_description().map(total_offsets),
        "size_bytes": topic.size_bytes(),
    });
    if let Some(bytes) = topic.archived_bytes {
        json["archived_bytes"] = bytes.into();
    }
    if let Some(mirror) = &topic.mirror {
        json["mirror"] = summary_json(&[mirror]);
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, assert_json};
    use quire_client::PartitionDescription;
    use quire_protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId};

    #[test]
    fn json_keeps_its_fields() {
        let (id, replicas) = (TopicId([7; 16]), 3);
        let summary = |name: &str| TopicSummary { name: name.into(), id, partitions: 2, replicas };
        let partition = PartitionDescription {
            partition: PartitionIndex(0),
            leader: Some(BrokerId(1)),
            leader_epoch: LeaderEpoch(0),
            replicas: vec![BrokerId(1)],
            in_sync_replicas: vec![BrokerId(1)],
            eligible_leader_replicas: Vec::new(),
            partition_epoch: 0,
            adding_replicas: Vec::new(),
            removing_replicas: Vec::new(),
            is_recovering: false,
            log_start: Offset(10),
            high_watermark: Offset(14),
            log_end: Offset(15),
            size_bytes: 16,
            error: None,
            logs: Vec::new(),
        };
        let (overrides, config) = Default::default();
        let description = TopicDescription {
            name: "flights".into(),
            id,
            replicas,
            partitions: vec![partition],
            overrides,
            config,
        };
        let full = ListedTopic {
            summary: summary("flights"),
            description: Some(description),
            mirror: Some(fixtures::mirror()),
            archived_bytes: Some(17),
        };
        let bare = ListedTopic {
            summary: summary("__consumer_offsets"),
            description: None,
            mirror: None,
            archived_bytes: None,
        };
        assert_json("topic-list", [&full, &bare].map(listed_json));
    }
}
