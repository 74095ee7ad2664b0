//! Copies a dead-letter topic's origins before its letters, because the origins decide who may read the letters.
//!
//! A source's leader appends a letter only once its own metadata lists the letter's origins. The list that this leader returns after a
//! fetch therefore covers every fetched letter. Another broker of the source might return an older list.

use std::collections::BTreeMap;

use quire_engine::controller::image::Topic;
use quire_engine::controller::{AlterTopic, Request};
use quire_engine::mirror::SourceAnswer;
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::SourceError;
use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_PREFIX};
use quire_protocol::topic_config::values::items;
use quire_protocol::{CollectBTree, TopicPartition};

use super::round::{RoundResult, source_error};

/// Lists the origins of a round's letters in this broker's metadata. If that fails for a topic, its answers become failures, and its
/// partitions fetch the letters again. `partitions` are in the order of the answers.
pub(super) async fn copy(
    metadata: &dyn Metadata,
    partitions: &[TopicPartition],
    round: &mut RoundResult,
) -> Result<(), SourceError> {
    let image = metadata.image();
    let fetched = partitions.iter().zip(&round.answers).filter(|(_, answer)| has_records(answer.as_ref()));
    let ids = fetched.map(|(id, _)| id.topic).collect_set();
    let topics = Vec::from_iter(
        ids.into_iter().filter_map(|id| image.topic(id)).filter(|topic| may_get_origins(topic)),
    );
    if topics.is_empty() || !round.connection.is_quire() {
        return Ok(());
    }

    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.to_string()));
    let described = round.connection.topic_settings(&names).await?;
    for topic in topics {
        let added = match &described[&*topic.name] {
            Ok(settings) => add_origins(metadata, topic, &settings.values).await,
            Err(error) => Err(source_error(*error)),
        };
        let Err(why) = added else { continue };

        let failure = format!("the letters wait until {ORIGINS_SETTING} is copied: {why}");
        for (_, answer) in partitions.iter().zip(&mut round.answers).filter(|(id, _)| id.topic == topic.id) {
            *answer = Some(SourceAnswer::Failed(failure.clone()));
        }
    }
    Ok(())
}

fn has_records(answer: Option<&SourceAnswer>) -> bool {
    matches!(answer, Some(SourceAnswer::Fetched { batches, .. }) if batches.end().is_some())
}

/// A dead-letter topic that a user has created in advance gets its first origin with its first letter.
fn may_get_origins(topic: &Topic) -> bool {
    topic.name.starts_with(TOPIC_PREFIX) || topic.letter_origins().next().is_some()
}

/// The controller refuses a list that drops an origin, so two leaders cannot undo each other's additions.
async fn add_origins(
    metadata: &dyn Metadata,
    topic: &Topic,
    source_settings: &BTreeMap<String, String>,
) -> Result<(), String> {
    let listed = topic.letter_origins().collect_set();
    let wanted = items(source_settings.get(ORIGINS_SETTING).map_or("", String::as_str)).collect_set();
    if wanted.is_subset(&listed) {
        return Ok(());
    }

    let origins = Vec::from_iter(listed.union(&wanted).copied()).join(",");
    let request = AlterTopic {
        name: topic.name.to_string(),
        set_config: [(ORIGINS_SETTING.to_owned(), origins)].into(),
        ..AlterTopic::default()
    };
    metadata.propose(Request::AlterTopic(request)).await.map(drop).map_err(|error| error.to_string())
}
