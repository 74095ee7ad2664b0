//! Plans the start of mirrors from the source's topics and their settings.

use quire_engine::controller::CreateTopic;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_engine::controller::mirrors::StartMirror;
use quire_host::metadata_log::Metadata;
use quire_node::mirror_source::settings::copy_settings;
use quire_node::mirror_source::{ResponseError, SourceError, SourceMetadata, SourceTopic, explain};
use quire_protocol::{CollectBTree, command, is_internal_topic, sentence};
use quire_shard::error::{RequestError, Result};

use super::admin::{MirrorAdmin, TopicSelection, not_possible};
use super::returning::ReturnStep;

/// A client's request to start mirrors.
pub struct StartRequest {
    pub source: String,
    pub topics: TopicSelection,
    /// Earlier requests have handled the topics before this name.
    pub first_topic: String,
    pub replicas: Option<u32>,
    pub accepts_gaps: bool,
    /// `None` refuses the topics that exist here and are not mirrors.
    pub return_step: Option<ReturnStep>,
    /// Whether the prefix becomes a followed selection; `None` means yes, except in a return.
    pub follows: Option<bool>,
}

/// The request to the controller for one topic.
pub struct PlannedStart {
    pub request: StartMirror,
    /// The settings that differ from the source's, or are left out.
    pub notes: Vec<String>,
}

impl MirrorAdmin {
    /// Returns the source's metadata, with only the topics that the request has left to start.
    pub async fn select_source_topics(&self, request: &StartRequest) -> Result<SourceMetadata> {
        let name = &request.source;
        let source = self.source(name)?;
        let reports = self.collect_reports(&[]).await;
        for (broker, response) in &reports.sources {
            response.as_ref().map_err(|why| RequestError::unavailable(why))?;
            reports.source(*broker, name).map_err(not_possible)?;
        }
        let named = match &request.topics {
            TopicSelection::Named(names) => {
                Some(Vec::from_iter(names.range(request.first_topic.clone()..).cloned()))
            }
            TopicSelection::Prefix(_) => None,
        };
        let refuse = |error: SourceError| {
            not_possible(sentence!("{error}; see '{}'", command!("mirror check {}", name)))
        };
        let mut metadata = source.metadata(named.as_deref()).await.map_err(refuse)?;
        source.check_versions().await.map_err(refuse)?;
        let image = self.mirrors.cluster.metadata.image();
        if image.cluster_id() == Some(&metadata.cluster_id) {
            return Err(not_possible(format!(
                "the source \"{name}\" is this cluster: correct its bootstrap addresses"
            )));
        }
        match &request.topics {
            TopicSelection::Named(names) => metadata.topics.retain(|name, _| names.contains(name)),
            TopicSelection::Prefix(prefix) => {
                metadata.topics.retain(|name, topic| name.starts_with(prefix) && !is_internal(name, topic));
                if metadata.topics.is_empty() && request.follows.is_some() {
                    return Ok(metadata);
                }
                if metadata.topics.is_empty() {
                    let which = if prefix.is_empty() {
                        String::new()
                    } else {
                        format!(" with the prefix {prefix:?}")
                    };
                    return Err(not_possible(format!(
                        "the source \"{name}\" has no topic{which} that its user may describe"
                    )));
                }
                metadata.topics.retain(|topic, _| {
                    let mirror = image.topic_named(topic).and_then(|topic| topic.mirror.as_ref());
                    !mirror.is_some_and(|it| {
                        request.return_step.is_none()
                            && it.state > MirrorState::Copying
                            && *it.cluster_id == metadata.cluster_id
                    })
                });
                if metadata.topics.is_empty() {
                    return Err(not_possible(format!(
                        "every selected topic of \"{name}\" was promoted here already"
                    )));
                }
            }
        }
        metadata.topics = metadata.topics.split_off(&request.first_topic);
        Ok(metadata)
    }

    /// Has a Quire source note the mirrors among these topics at once, so that a purge there names this cluster. The mirrors
    /// get their earlier partition counts from the response.
    pub async fn announce_copies(&self, source: &str, names: &[String]) {
        let image = self.mirrors.cluster.metadata.image();
        let ids = Vec::from_iter(
            names.iter().filter_map(|name| image.topic_named(name)?.active_mirror()?.topic_id),
        );
        // The controller's rounds repeat both steps.
        if let Ok(source) = self.source(source)
            && let Ok(Some((cluster_id, report))) =
                source.topic_report(image.cluster_id().unwrap_or_default(), &ids).await
        {
            self.follow_earlier_counts(&cluster_id, &report).await;
        }
    }

    /// Warns if the request's prefix misses topics that the source hides. After a failure, the status has that warning.
    pub async fn hidden_topics_warning(&self, request: &StartRequest) -> Option<String> {
        let prefix = request.topics.prefix()?;
        let source = self.source(&request.source).ok()?;
        let image = self.mirrors.cluster.metadata.image();
        let report = source.topic_report(image.cluster_id().unwrap_or_default(), &[]).await.ok()?;
        let reported = report.and_then(|(_, report)| report.has_hidden_topics);
        source.hidden_topics(reported, &[prefix].collect_set()).await.ok()?.topics_warning(&request.source)
    }

    /// Plans these of the selected topics, or says for each why it cannot be mirrored.
    pub async fn plan_starts(
        &self,
        request: &StartRequest,
        metadata: &SourceMetadata,
        names: &[String],
    ) -> Result<Vec<Result<PlannedStart, String>>> {
        let mut settings =
            self.source(&request.source)?.describe_topic_settings(names).await.map_err(not_possible)?;
        let plan = |name: &String| {
            let topic = &metadata.topics[name];
            if is_internal(name, topic) {
                return Err(format!("topic {name:?} is internal, and each cluster keeps its own"));
            }
            if let Some(error) = ResponseError::try_from_code(topic.error) {
                return Err(format!("the source does not describe topic {name:?}: {}", explain(error)));
            }
            let settings = settings.remove(name).unwrap_or(Err(ResponseError::UnknownTopicOrPartition));
            let settings = settings.map_err(|error| {
                format!("the source does not return the settings of topic {name:?}: {}", explain(error))
            })?;
            let copied = copy_settings(&settings.values);
            let request = StartMirror {
                inherited: copied.inherited(&settings),
                topic: CreateTopic {
                    name: name.clone(),
                    partitions: topic.partitions.len() as u32,
                    replicas: request.replicas,
                    config: copied.settings,
                    ..CreateTopic::default()
                },
                source: request.source.as_str().into(),
                cluster_id: metadata.cluster_id.as_str().into(),
                topic_id: topic.id,
                accepts_gaps: request.accepts_gaps,
                prefix: request.topics.prefix().map(str::to_owned),
            };
            Ok(PlannedStart { request, notes: copied.notes })
        };
        Ok(names.iter().map(plan).collect())
    }
}

pub(super) fn is_internal(name: &str, topic: &SourceTopic) -> bool {
    topic.is_internal || is_internal_topic(name)
}
