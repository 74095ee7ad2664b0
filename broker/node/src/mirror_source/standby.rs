//! The requests that only a Quire source serves. Any other source fails them with `UnsupportedVersion`.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use quire_engine::mirror::reconcile::{ReportedCopy, TopicReport};
use quire_kafka::printable;
use quire_kafka::standby::StandbyMessage;
use quire_protocol::cut::SourcePoint;
use quire_protocol::rpc::catalog::standby_request::Body;
use quire_protocol::rpc::catalog::{
    Promotion, StandbyRequest, StandbyResponse, TopicIds, TopicReportRequest,
};
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, ErrorCode, Timestamp, TopicId};

use super::{Connection, ResponseError, Source, SourceError};

/// A source's response with a restore point.
pub struct PointResponse {
    pub point: SourcePoint,
    /// The topics in its links that were not requested.
    pub linked_topics: BTreeMap<String, TopicId>,
    /// Whether hidden groups have offsets in its topics; `None` if the source does not say.
    pub has_hidden_groups: Option<bool>,
    /// The point's encoded size.
    pub bytes: usize,
}

/// The facts about a group's settings that Kafka's protocol does not describe. Both are empty if the source does not say.
#[derive(Default)]
pub struct GroupNotes {
    /// The user who has the group's records copied into dead letters.
    pub copy_user: String,
    /// The settings that the group got when it was created, and that no user has changed since.
    pub automatic: BTreeSet<String>,
}

impl Connection {
    /// Whether the broker is Quire's.
    pub fn is_quire(&self) -> bool {
        self.client.version::<StandbyMessage>().is_ok()
    }
}

impl Source {
    /// Returns a restore point of these topics that begins after the call.
    pub async fn restore_point(&self, topics: &[TopicId]) -> Result<PointResponse, SourceError> {
        let response = self.ask(Body::RestorePoint(encode_ids(topics))).await?;
        *lock(&self.has_hidden_groups) = response.has_hidden_groups;
        let sent = response.restore_point.unwrap_or_default();
        let bytes = sent.encoded_len();
        let mut point = SourcePoint::from_stored(sent)
            .ok_or_else(|| self.error("its restore point is malformed", None))?;
        point.missing.values_mut().for_each(|why| *why = printable(why));
        let linked = response.linked_topics.iter();
        let linked = linked.filter_map(|(name, id)| Some((printable(name), TopicId::from_slice(id)?)));
        Ok(PointResponse {
            point,
            linked_topics: linked.collect_map(),
            has_hidden_groups: response.has_hidden_groups,
            bytes,
        })
    }

    /// Reports the topics that this cluster copies to the source. Returns the source's cluster id and report; `None` from Kafka.
    pub async fn topic_report(
        &self,
        own_id: &str,
        copied: &[TopicId],
    ) -> Result<Option<(String, TopicReport)>, SourceError> {
        let request = TopicReportRequest {
            standby_id: own_id.to_owned(),
            copied: Some(encode_ids(copied)),
            is_requested: true,
        };
        let sent = match self.ask(Body::TopicReport(request)).await {
            Err(error) if error.code() == Some(ResponseError::UnsupportedVersion) => {
                return Ok(None);
            }
            response => response?.topic_report.unwrap_or_default(),
        };

        let decode =
            |id: &Vec<u8>| TopicId::from_slice(id).ok_or_else(|| self.error("a topic id is malformed", None));
        let mut report = TopicReport {
            deleted: sent.deleted_ids.iter().map(decode).try_collect_set()?,
            promoted_prefixes: sent.promoted_prefixes.iter().map(|prefix| printable(prefix)).collect(),
            has_hidden_topics: Some(sent.has_hidden_topics),
            ..TopicReport::default()
        };
        for topic in sent.grown {
            report.earlier_counts.insert(decode(&topic.topic_id)?, topic.earlier_counts);
        }
        for copy in sent.copies {
            report.copies.entry(decode(&copy.source_topic_id)?).or_default().push(ReportedCopy {
                id: decode(&copy.topic_id)?,
                started_at: Timestamp(copy.started_at),
                is_writable: copy.is_writable,
                is_deleted: copy.is_deleted,
            });
        }
        Ok(Some((sent.cluster_id, report)))
    }

    /// Returns how far the source had copied those of these topics that are or were mirrors.
    pub async fn promotions(&self, topics: &[TopicId]) -> Result<Vec<Promotion>, SourceError> {
        Ok(self.ask(Body::Promotions(encode_ids(topics))).await?.promotions)
    }

    pub async fn group_notes(&self, group: &str) -> Result<GroupNotes, SourceError> {
        match self.ask(Body::CopyUser(group.to_owned())).await {
            Err(error) if error.code() == Some(ResponseError::UnsupportedVersion) => {
                Ok(GroupNotes::default())
            }
            result => result.map(|response| GroupNotes {
                copy_user: printable(&response.copy_user),
                automatic: response.automatic_settings.into_iter().collect_set(),
            }),
        }
    }

    /// Returns whether each user of a Quire cluster is revoked, by name. Kafka has no revocations, so its list is empty.
    ///
    /// # Errors
    /// If the request fails.
    pub async fn revocations(&self) -> Result<BTreeMap<String, bool>, SourceError> {
        let mut users = BTreeMap::new();
        let mut next = Some(String::new());
        while let Some(first) = next {
            let page = match self.ask(Body::UsersFrom(first)).await {
                Err(error) if error.code() == Some(ResponseError::UnsupportedVersion) => break,
                page => page?,
            };
            let known = users.len();
            users.extend(page.users);
            if users.len() > quire_protocol::limits::USERS_MAX {
                return Err(self.error("it lists more users than a cluster can have", None));
            }
            next = page.next_user.filter(|_| users.len() > known);
        }
        Ok(users)
    }

    async fn ask(&self, body: Body) -> Result<StandbyResponse, SourceError> {
        let request = &StandbyMessage(StandbyRequest { body: Some(body) }.encode_to_vec().into());
        let attempt = |at| async move { self.call(&at, &|_| request.clone()).await };
        let StandbyMessage(bytes) = self.try_brokers(attempt).await?;
        let response =
            StandbyResponse::decode(bytes).map_err(|_| self.error("its response is malformed", None))?;
        let Some(code) = response.error else { return Ok(response) };
        let known = [
            (ErrorCode::UnsupportedVersion, ResponseError::UnsupportedVersion),
            (ErrorCode::InvalidRequest, ResponseError::InvalidRequest),
        ];
        let known = known.into_iter().find(|(own, _)| code == u32::from(own.number()));
        Err(self.error(&printable(&response.message), known.map(|(_, kafkas)| kafkas)))
    }
}

fn encode_ids(topics: &[TopicId]) -> TopicIds {
    TopicIds { ids: topics.iter().map(|id| id.0.to_vec()).collect() }
}
