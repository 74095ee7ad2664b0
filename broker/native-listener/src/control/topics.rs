//! Messages about topics.

use quire_engine::controller::topics::undeletion::SetAside;
use quire_engine::controller::{AlterTopic, CreateTopic, image};
use quire_handlers::caller::Caller;
use quire_handlers::context::Context;
use quire_handlers::describe::{self, TopicLookupError};
use quire_handlers::{defaults, deletion, topics};
use quire_protocol::rpc::control::{
    self, AlterTopicRequest, AlterTopicResponse, CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest,
    DeleteTopicResponse, DescribeTopicsRequest, DescribeTopicsResponse, ListTopicsResponse,
    TopicDefaultsRequest, TopicDefaultsResponse, TopicSummary,
};
use quire_protocol::topic_config::KEY_INDEX;
use quire_protocol::{CollectBTree, TopicId, TopicPartition};
use quire_shard::error::{RequestError, Result};

use super::values::encode_partition;

pub(super) fn list(caller: &Caller) -> ListTopicsResponse {
    ListTopicsResponse {
        topics: describe::list_topics(caller).iter().map(|topic| encode_summary(topic)).collect(),
    }
}

pub(super) fn describe(caller: &Caller, request: DescribeTopicsRequest) -> Result<DescribeTopicsResponse> {
    let logs = request.with_log_state.then_some(&*caller.context);
    let found = describe::find_topics(caller, &request.names)?;
    let topics = found.into_iter().zip(request.names).map(|(found, name)| match found {
        Ok(topic) => {
            let standbys = caller.image().standbys_of(&topic).cloned().collect();
            control::Topic { standbys, ..encode_topic(&topic, logs) }
        }
        Err(TopicLookupError { error, suggestion }) => control::Topic {
            name,
            error: Some(error.into()),
            suggestion: suggestion.as_deref().unwrap_or_default().to_owned(),
            ..control::Topic::default()
        },
    });
    Ok(DescribeTopicsResponse { topics: topics.collect() })
}

pub(super) async fn create(caller: &Caller, request: CreateTopicRequest) -> Result<CreateTopicResponse> {
    let logs = (!request.validate_only).then_some(&*caller.context);
    let wanted = CreateTopic {
        name: request.name,
        partitions: request.partitions,
        replicas: Some(request.replicas).filter(|replicas| *replicas != 0),
        config: request.config.into_iter().collect_map(),
        validate_only: request.validate_only,
        creator: None,
        is_automatic: false,
    };
    let topic = topics::create(caller, wanted).await?;
    Ok(CreateTopicResponse { topic: Some(encode_topic(&topic, logs)) })
}

pub(super) async fn alter(caller: &Caller, request: AlterTopicRequest) -> Result<AlterTopicResponse> {
    let wanted = AlterTopic {
        name: request.name,
        partitions: Some(request.partitions).filter(|partitions| *partitions != 0),
        set_config: request.set_config.into_iter().collect_map(),
        unset_config: request.unset_config,
        ..AlterTopic::default()
    };
    let topic = topics::alter(caller, wanted).await?;
    Ok(AlterTopicResponse { topic: Some(encode_topic(&topic, Some(&*caller.context))) })
}

pub(super) async fn handle_topic_defaults(
    caller: &Caller,
    request: TopicDefaultsRequest,
) -> Result<TopicDefaultsResponse> {
    if !request.set.is_empty() || !request.unset.is_empty() {
        defaults::alter_topic_defaults(caller, request.set, request.unset).await?;
    }
    let image = caller.image();
    Ok(TopicDefaultsResponse {
        overrides: image.topic_defaults().0.clone(),
        values: defaults::topic_defaults(&image),
    })
}

pub(super) async fn delete(caller: &Caller, request: DeleteTopicRequest) -> Result<DeleteTopicResponse> {
    deletion::delete(caller, &request.name).await.map(|()| DeleteTopicResponse::default())
}

pub(super) async fn purge(caller: &Caller, request: DeleteTopicRequest) -> Result<DeleteTopicResponse> {
    let remains = deletion::purge(caller, &request.name).await?;
    Ok(DeleteTopicResponse {
        absent_brokers: remains.absent_brokers.iter().map(|id| id.0).collect(),
        standbys: remains.standbys,
        letter_topics: remains.letter_topics,
        is_archive_checked: remains.archive_clusters.is_some(),
        archive_clusters: remains.archive_clusters.unwrap_or_default(),
    })
}

pub(super) async fn preview_purge(
    caller: &Caller,
    request: control::PreviewPurgeRequest,
) -> Result<control::PreviewPurgeResponse> {
    let preview = deletion::preview_purge(caller, &request.names).await?;
    Ok(control::PreviewPurgeResponse {
        erased: Vec::from_iter(preview.erased),
        mixed: Vec::from_iter(preview.mixed),
    })
}

pub(super) async fn undelete(
    caller: &Caller,
    request: control::UndeleteTopicRequest,
) -> Result<control::UndeleteTopicResponse> {
    let id = TopicId::from_slice(&request.topic_id)
        .ok_or_else(|| RequestError::invalid("a topic id has 16 bytes"))?;
    let set_aside = request.set_aside_as.map(|name| SetAside { name, is_forced: request.is_forced });
    let topic = deletion::undelete(caller, id, request.name, set_aside).await?;
    Ok(control::UndeleteTopicResponse { topic: Some(encode_topic(&topic, Some(&*caller.context))) })
}

pub(super) async fn list_deleted(caller: &Caller) -> control::ListDeletedTopicsResponse {
    let topics = deletion::list(caller).await.into_iter().map(|(topic, deletion)| control::DeletedTopic {
        name: topic.name.to_string(),
        id: topic.id.as_bytes().to_vec(),
        partitions: topic.partitions.len() as u32,
        deleted_at: deletion.deleted_at.0,
        expires_at: deletion.expires_at.0,
        offsets: deletion.size.map(|size| size.offsets),
        size_bytes: deletion.size.map(|size| size.bytes),
    });
    let undelete_ms = caller.context.settings.broker.undelete_time.as_millis() as u64;
    let image = caller.image();
    let undeleted =
        describe::visible_topics(caller, &image).filter_map(|topic| encode_undeleted(&image, topic));
    control::ListDeletedTopicsResponse {
        topics: topics.collect(),
        undelete_ms,
        undeleted: undeleted.collect(),
    }
}

fn encode_undeleted(image: &image::Image, topic: &image::Topic) -> Option<control::UndeletedTopic> {
    let undeletion = topic.undeletion.as_ref()?;
    let set_aside = undeletion.set_aside.and_then(|id| image.topic(id));
    let offsets = set_aside.into_iter().flat_map(|_| &undeletion.offsets);
    Some(control::UndeletedTopic {
        name: topic.name.to_string(),
        id: topic.id.as_bytes().to_vec(),
        retention_delay_ms: undeletion.retention_delay.as_millis() as u64,
        replicas: undeletion.replicas,
        set_aside: set_aside.map(|newcomer| newcomer.name.to_string()),
        end_offsets: offsets.map(|(index, log)| (index.0, log.end.0)).collect_map(),
    })
}

fn encode_summary(topic: &image::Topic) -> TopicSummary {
    TopicSummary {
        name: topic.name.to_string(),
        id: topic.id.as_bytes().to_vec(),
        partitions: topic.partitions.len() as u32,
        replicas: topic.replicas,
    }
}

/// Encodes a topic; with `logs`, also the offsets and sizes of the replicas on this broker.
fn encode_topic(topic: &image::Topic, logs: Option<&Context>) -> control::Topic {
    let described = topic.partitions.iter().map(|partition| {
        let id = TopicPartition { topic: topic.id, partition: partition.index };
        let log = logs.map(|logs| describe::log_state(logs, id)).unwrap_or_default();
        control::Partition {
            log_start_offset: log.log_start.0,
            high_watermark: log.high_watermark.0,
            log_end_offset: log.log_end.0,
            size_bytes: log.size_bytes,
            error: log.error.map(Into::into),
            ..encode_partition(partition)
        }
    });
    control::Topic {
        name: topic.name.to_string(),
        error: None,
        id: topic.id.as_bytes().to_vec(),
        replicas: topic.replicas,
        partitions: described.collect(),
        overrides: topic.overrides.clone().into_iter().filter(|(key, _)| key != KEY_INDEX).collect_map(),
        has_key_index: topic.config.has_key_index,
        inherited: topic.notes.inherited.iter().cloned().collect(),
        standbys: Vec::new(),
        keys: Some(super::keys::encode_topic_keys(topic)),
        created_at_ms: topic.mirror.is_none().then_some(topic.created_at.0),
        config: topic
            .config
            .entries()
            .map(|(key, value)| (key.to_owned(), value))
            .chain(topic.ineffective_settings())
            .collect_map(),
        suggestion: String::new(),
    }
}
