//! The catalog: the one object from which a cluster's archived topics are verified and restored. It holds no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use quire_protocol::archive::ArchiveHead;
use quire_protocol::cut::{Cut, CutNotes, Participants, TransactionLinks};
use quire_protocol::rpc::catalog as stored;
use quire_protocol::{CollectBTree, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId, TopicPartition};

use crate::codec::{self, Stored};
use crate::jobs::remove_objects;
use crate::points::RestorePoint;
use crate::{ArchiveError, Bucket, BucketError, BucketErrorKind, names};

const MAGIC: [u8; 4] = *b"QACA";
/// A running cluster may replace its catalog between a list and a download.
const LOAD_ATTEMPTS: usize = 5;

/// A cluster's archived topics and permissions at one position of its metadata log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    /// The cluster that wrote it.
    pub cluster_id: Arc<str>,
    /// Orders a cluster's catalogs. It is the position in the metadata log, or higher if a recovery has set that log back.
    pub index: u64,
    /// When it was written.
    pub written_at: Timestamp,
    /// The archived topics, by name.
    pub topics: Vec<CatalogTopic>,
    /// The names of the other topics, except internal ones.
    pub unarchived: Vec<Arc<str>>,
    /// Encoded metadata records with the permissions, quotas and topic defaults.
    pub records: Vec<Vec<u8>>,
    /// The first unallocated producer id.
    pub next_producer_id: u64,
    /// The newest cut that the heads have reached; `None` if there has been none. A head may start beyond it.
    pub cut: Option<Cut>,
    /// The time of the restore point: it has no record and no change of a topic from later.
    pub time: Timestamp,
    /// Whether an operator asked for the cut.
    pub is_checkpoint: bool,
    /// The earlier catalogs that are kept, oldest first.
    pub earlier: Vec<RestorePoint>,
    /// The names of the users. A restore cannot bring them back, because the bucket has no credentials.
    pub users: Vec<Arc<str>>,
    /// The revoked ones among `users`; `None` if the writer did not record them.
    pub revoked_users: Option<BTreeSet<Arc<str>>>,
    /// The revision of the metadata's heads up to which all of this catalog's heads were current; `None` from 0.1.3.
    pub revision: Option<u64>,
    /// Whether a controller of 0.1.3 wrote it. Such a controller does not show in the bucket that it runs.
    pub is_from_older_release: bool,
    /// The cut's groups that commit in transactions; `None` if the writer did not record them.
    pub transactional_groups: Option<BTreeSet<Arc<str>>>,
    /// The mirrors that had transactions, but no restore point of their source.
    pub torn_topics: BTreeSet<TopicId>,
}

/// An archived topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogTopic {
    pub id: TopicId,
    /// The topic's name.
    pub name: Arc<str>,
    /// The replication factor.
    pub replicas: u32,
    /// The settings that were set explicitly.
    pub settings: BTreeMap<String, String>,
    /// The archive's settings, and those without effect.
    pub inert: BTreeMap<String, String>,
    /// The settings that the topic got as defaults.
    pub inherited: BTreeSet<String>,
    /// When the topic was created.
    pub created_at: Timestamp,
    /// The user whose quota the partitions count against.
    pub creator: Option<Arc<str>>,
    /// The partitions, by index.
    pub partitions: Vec<CatalogPartition>,
    /// The partition counts before the present one, as far as they are known.
    pub earlier_counts: Vec<u32>,
}

/// A partition of an archived topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogPartition {
    /// The head; `None` before the first upload.
    pub head: Option<ArchiveHead>,
    /// The current leader epoch.
    pub leader_epoch: LeaderEpoch,
}

/// Returns the ids of the clusters that have a catalog in the bucket, sorted.
///
/// # Errors
/// If the bucket fails.
pub async fn clusters(bucket: &dyn Bucket) -> Result<Vec<String>, ArchiveError> {
    let mut found = Vec::new();
    for folder in bucket.list_folders("").await? {
        if !list(bucket, &folder).await?.is_empty() {
            found.push(folder);
        }
    }
    Ok(found)
}

/// Loads a cluster's newest catalog, if it has one.
///
/// # Errors
/// If the bucket fails, or that catalog is damaged.
pub async fn load_newest(bucket: &dyn Bucket, cluster: &str) -> Result<Option<Catalog>, ArchiveError> {
    for _ in 0..LOAD_ATTEMPTS {
        let Some(index) = list(bucket, cluster).await?.pop() else { return Ok(None) };
        if let Some(catalog) = load(bucket, cluster, index).await? {
            return Ok(Some(catalog));
        }
    }
    let message = format!("the bucket lists a catalog of cluster {cluster} that it does not have");
    Err(BucketError::new(BucketErrorKind::Unavailable, message).into())
}

/// Loads one catalog; `None` if it was removed.
///
/// # Errors
/// If the bucket fails, or the catalog is damaged.
pub async fn load(bucket: &dyn Bucket, cluster: &str, index: u64) -> Result<Option<Catalog>, ArchiveError> {
    let name = names::catalog(cluster, index);
    let bytes = match bucket.get(&name, None).await {
        Err(error) if error.kind == BucketErrorKind::NotFound => return Ok(None),
        result => result?,
    };
    let damaged = |why: String| ArchiveError::damaged(&name, Offset::ZERO..Offset::ZERO, why);
    let catalog = Catalog::decode(&bytes).map_err(damaged)?;
    if catalog.name() != name {
        return Err(damaged("it was written under another name".to_owned()));
    }
    Ok(Some(catalog))
}

/// Loads the newest catalog that is not damaged and has an index below `below`.
///
/// # Errors
/// If the bucket fails.
pub async fn load_intact(
    bucket: &dyn Bucket,
    cluster: &str,
    below: u64,
) -> Result<Option<Catalog>, BucketError> {
    for index in list(bucket, cluster).await?.into_iter().rev().filter(|index| *index < below) {
        match load(bucket, cluster, index).await {
            Ok(None) | Err(ArchiveError::Damaged { .. }) => {}
            Ok(found) => return Ok(found),
            Err(ArchiveError::Bucket(error)) => return Err(error),
        }
    }
    Ok(None)
}

/// Stores a catalog. It can be repeated.
///
/// # Errors
/// If the bucket fails.
pub async fn store(bucket: &dyn Bucket, catalog: &Catalog) -> Result<(), BucketError> {
    bucket.put(&catalog.name(), vec![catalog.encode()]).await
}

/// Removes the older catalogs that a stored one does not keep.
///
/// # Errors
/// If the bucket fails.
pub async fn remove_others(bucket: &dyn Bucket, catalog: &Catalog) -> Result<(), BucketError> {
    let mut listed = bucket.list(&names::catalog_prefix(&catalog.cluster_id)).await?;
    listed.retain(|name| {
        let object = names::completed(name);
        let is_kept = |index| object == name && catalog.earlier.iter().any(|point| point.index == index);
        index_of(&catalog.cluster_id, object).is_some_and(|index| index < catalog.index && !is_kept(index))
    });
    remove_objects(bucket, &listed).await
}

/// Returns the indexes of a cluster's catalogs, oldest first.
pub(crate) async fn list(bucket: &dyn Bucket, cluster: &str) -> Result<Vec<u64>, BucketError> {
    let listed = bucket.list(&names::catalog_prefix(cluster)).await?;
    Ok(listed.iter().filter_map(|name| index_of(cluster, name)).collect())
}

fn index_of(cluster: &str, name: &str) -> Option<u64> {
    names::catalog_index(name).filter(|index| names::catalog(cluster, *index) == name)
}

impl Catalog {
    /// Returns the name of the catalog's object.
    pub fn name(&self) -> String {
        names::catalog(&self.cluster_id, self.index)
    }

    /// Reduces the catalog to one topic with its groups' offsets. Returns whether it has that topic.
    pub fn keep_only(&mut self, name: &str) -> bool {
        self.topics.retain(|topic| *topic.name == *name);
        (self.unarchived, self.users, self.revoked_users) = (Vec::new(), Vec::new(), None);
        let Some(topic) = self.topics.first() else { return false };
        if let Some(cut) = &mut self.cut {
            cut.retain(|id, _| id.topic == topic.id);
            cut.time = cut.later.remove(&topic.id).unwrap_or(cut.time);
        }
        true
    }

    /// Returns every partition that has a head.
    pub fn heads(&self) -> impl Iterator<Item = (TopicPartition, &ArchiveHead)> {
        self.topics.iter().flat_map(CatalogTopic::heads).filter_map(|(id, head)| Some((id, head?)))
    }

    /// Returns the cut with the facts about its transactions.
    fn notes(&self) -> Option<CutNotes> {
        let report = self.transactional_groups.clone().map(|groups| TransactionLinks {
            committed: vec![Participants { groups, ..Participants::default() }],
            ..TransactionLinks::default()
        });
        Some(CutNotes {
            cut: self.cut.clone()?,
            links: Vec::from_iter(report),
            transactional: self.torn_topics.clone(),
        })
    }

    fn encode(&self) -> Bytes {
        codec::seal(MAGIC, self)
    }

    fn decode(bytes: &[u8]) -> Result<Catalog, String> {
        codec::open(MAGIC, bytes)
    }
}

impl Stored for Catalog {
    fn put(&self, out: &mut Vec<u8>) {
        let catalog = stored::Catalog {
            cluster_id: self.cluster_id.to_string(),
            index: self.index,
            written_at: self.written_at.0,
            topics: self.topics.iter().map(CatalogTopic::to_stored).collect(),
            unarchived_topics: self.unarchived.iter().map(ToString::to_string).collect(),
            records: self.records.clone(),
            next_producer_id: self.next_producer_id,
            cut: self.notes().as_ref().map(CutNotes::to_stored),
            time: (!self.is_from_older_release).then_some(self.time.0),
            revision: self.revision,
            is_checkpoint: self.is_checkpoint,
            earlier: self.earlier.iter().map(RestorePoint::to_stored).collect(),
            users: self.users.iter().map(ToString::to_string).collect(),
            revoked_users: self
                .revoked_users
                .as_ref()
                .map(|names| stored::RevokedUsers { names: names.iter().map(ToString::to_string).collect() }),
        };
        catalog.encode(out).expect("a vector grows");
    }

    fn take(input: &mut &[u8]) -> Option<Catalog> {
        let catalog = stored::Catalog::decode(input).ok()?;
        let notes = match catalog.cut {
            Some(cut) => Some(CutNotes::from_stored(cut)?),
            None => None,
        };
        let committed = notes.as_ref().and_then(|notes| notes.links.first()?.committed.first());
        Some(Catalog {
            cluster_id: catalog.cluster_id.into(),
            index: catalog.index,
            written_at: Timestamp(catalog.written_at),
            topics: catalog.topics.into_iter().map(CatalogTopic::from_stored).collect::<Option<_>>()?,
            unarchived: catalog.unarchived_topics.into_iter().map(Arc::from).collect(),
            records: catalog.records,
            next_producer_id: catalog.next_producer_id,
            time: Timestamp(catalog.time.unwrap_or(catalog.written_at)),
            revision: catalog.revision,
            is_from_older_release: catalog.time.is_none(),
            is_checkpoint: catalog.is_checkpoint,
            earlier: catalog.earlier.into_iter().map(RestorePoint::from_stored).collect::<Option<_>>()?,
            users: catalog.users.into_iter().map(Arc::from).collect(),
            revoked_users: catalog
                .revoked_users
                .map(|users| users.names.into_iter().map(Arc::from).collect_set()),
            transactional_groups: committed.map(|participants| participants.groups.clone()),
            torn_topics: notes.iter().flat_map(|notes| &notes.transactional).copied().collect_set(),
            cut: notes.map(|notes| notes.cut),
        })
    }
}

impl CatalogTopic {
    /// Returns each partition's id with its head.
    pub fn heads(&self) -> impl Iterator<Item = (TopicPartition, Option<&ArchiveHead>)> {
        let ids = (0..).map(|index| TopicPartition { topic: self.id, partition: PartitionIndex(index) });
        ids.zip(self.partitions.iter().map(|partition| partition.head.as_ref()))
    }

    fn to_stored(&self) -> stored::Topic {
        let partitions = self.partitions.iter().map(|it| stored::Partition {
            leader_epoch: it.leader_epoch.0,
            head: it.head.as_ref().map(|head| head.to_stored().encode_to_vec()),
        });
        stored::Topic {
            id: self.id.0.to_vec(),
            name: self.name.to_string(),
            replicas: self.replicas,
            settings: self.settings.clone(),
            inert: self.inert.clone(),
            inherited: self.inherited.iter().cloned().collect(),
            created_at: self.created_at.0,
            creator: self.creator.as_deref().map(str::to_owned),
            partitions: partitions.collect(),
            earlier_counts: self.earlier_counts.clone(),
        }
    }

    fn from_stored(topic: stored::Topic) -> Option<CatalogTopic> {
        let partitions = topic.partitions.into_iter().map(|it| {
            let head = match it.head {
                Some(bytes) => Some(ArchiveHead::from_stored(Message::decode(bytes.as_slice()).ok()?)?),
                None => None,
            };
            Some(CatalogPartition { head, leader_epoch: LeaderEpoch(it.leader_epoch) })
        });
        Some(CatalogTopic {
            id: TopicId::from_slice(&topic.id)?,
            name: topic.name.into(),
            replicas: topic.replicas,
            settings: topic.settings,
            inert: topic.inert,
            inherited: topic.inherited.into_iter().collect_set(),
            created_at: Timestamp(topic.created_at),
            creator: topic.creator.map(Arc::from),
            partitions: partitions.collect::<Option<_>>()?,
            earlier_counts: topic.earlier_counts,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures_util::FutureExt;
    use quire_protocol::batch::ProducerIdentity;
    use quire_protocol::cut::{CutOffset, GroupCut, PartitionCut};
    use quire_protocol::rng::SplitMix64;
    use quire_protocol::transaction::OpenTransaction;
    use quire_protocol::{ProducerEpoch, ProducerId};

    use super::*;
    use crate::MemoryBucket;

    fn ready<T>(future: impl Future<Output = T>) -> T {
        future.now_or_never().expect("the bucket is in memory")
    }

    fn sample(index: u64) -> Catalog {
        let id = TopicPartition { topic: TopicId([7; 16]), partition: PartitionIndex(1) };
        let heads = [None, Some(ArchiveHead::default().trimmed(Offset(12)))];
        let topic = CatalogTopic {
            id: id.topic,
            name: "orders".into(),
            replicas: 3,
            settings: [("retention.ms".into(), "-1".into())].into(),
            inert: [("remote.storage.enable".into(), "true".into())].into(),
            inherited: ["retention.ms".into()].into(),
            created_at: Timestamp(4),
            creator: Some("shop".into()),
            earlier_counts: Vec::new(),
            partitions: heads.map(|head| CatalogPartition { head, leader_epoch: LeaderEpoch(5) }).into(),
        };
        let producer = ProducerIdentity { id: ProducerId(6), epoch: ProducerEpoch(2) };
        let open = vec![OpenTransaction { producer, first_offset: Offset(8), started_at: Timestamp(9) }];
        let offsets = [(
            id,
            CutOffset {
                offset: Offset(7),
                negative: Some(-2),
                metadata: "é".into(),
                initial: Some(Offset(3)),
                given_up: Some(quire_protocol::cut::GivenUp { records: 2, at: Timestamp(4) }),
            },
        )]
        .into();
        Catalog {
            cluster_id: "c".into(),
            index,
            written_at: Timestamp(14),
            topics: vec![topic],
            unarchived: vec!["scratch".into()],
            records: vec![vec![1, 2]],
            next_producer_id: 1001,
            cut: Some(Cut {
                time: Timestamp(13),
                partitions: [(id, PartitionCut { end: Offset(11), open })].into(),
                groups: [(
                    "billing".into(),
                    GroupCut { owner: Some("bills".into()), is_share: true, offsets },
                )]
                .into(),
                later: [(id.topic, Timestamp(14))].into(),
                links: vec![[id.topic, TopicId([8; 16])].into()],
            }),
            time: Timestamp(14),
            is_checkpoint: true,
            earlier: vec![RestorePoint {
                index: 2,
                next_change: "a was deleted".into(),
                held_revision: Some(3),
                dropped: vec![(TopicId([9; 16]), "a".into())],
                ..RestorePoint::default()
            }],
            users: vec!["bob".into(), "shop".into()],
            revoked_users: Some(["bob".into()].into()),
            revision: Some(4),
            is_from_older_release: false,
            transactional_groups: Some(["job".into()].into()),
            torn_topics: [id.topic].into(),
        }
    }

    #[test]
    fn the_newest_catalog_survives_interrupted_and_late_stores() {
        for requests in 0..3 {
            let bucket = MemoryBucket::new();
            bucket.set("other/catalog/notes.txt", Some(Bytes::new()));
            assert_eq!(ready(load_newest(&bucket, "c")), Ok(None));
            ready(store(&bucket, &sample(9))).expect("stored");
            bucket.fail_after(requests, BucketErrorKind::Unavailable);
            assert!(
                ready(store(&bucket, &sample(10)))
                    .and_then(|()| ready(remove_others(&bucket, &sample(10))))
                    .is_err()
            );
            bucket.heal();
            ready(store(&bucket, &sample(8))).expect("a deposed controller's put succeeds");
            assert_eq!(
                ready(load_newest(&bucket, "c")),
                Ok(Some(sample(if requests == 0 { 9 } else { 10 })))
            );
            let [crashed, running] = [9, 11].map(|index| names::temporary(&names::catalog("c", index), 7));
            bucket.set(&crashed, Some(Bytes::new()));
            bucket.set(&running, Some(Bytes::new()));
            ready(store(&bucket, &sample(2))).expect("stored");
            ready(store(&bucket, &sample(10))).expect("it can be repeated");
            ready(remove_others(&bucket, &sample(10))).expect("removed");
            assert_eq!(ready(bucket.list("c/")), Ok(vec![sample(2).name(), sample(10).name(), running]));
            assert_eq!(ready(list(&bucket, "c")), Ok(vec![2, 10]));
            assert_eq!(ready(clusters(&bucket)), Ok(vec!["c".to_owned()]));
        }
    }

    #[test]
    fn a_damaged_catalog_is_named_and_no_older_one_takes_its_place() {
        let (bucket, name, intact) = (MemoryBucket::new(), sample(10).name(), sample(10).encode());
        ready(store(&bucket, &sample(9))).expect("stored");
        let flipped = (0..intact.len())
            .map(|at| Bytes::from([&intact[..at], &[!intact[at]], &intact[at + 1..]].concat()));
        for bytes in
            flipped.chain((0..intact.len()).map(|len| intact.slice(..len))).chain([sample(9).encode()])
        {
            bucket.set(&name, Some(bytes));
            assert_matches!(
                ready(load_newest(&bucket, "c")), Err(ArchiveError::Damaged { name: named, .. }) if *named == *name
            );
        }
    }

    #[test]
    fn a_mutated_body_is_refused_or_round_trips() {
        let mut random = SplitMix64::new(1);
        let mut accepted = 0;
        for _ in 0..1000 {
            let mut body = Vec::new();
            sample(1).put(&mut body);
            let at = random.below(body.len() as u64) as usize;
            body[at] = random.below(256) as u8;
            if let Some(catalog) = <Catalog as Stored>::take(&mut body.as_slice()) {
                assert_eq!(Catalog::decode(&catalog.encode()), Ok(catalog));
                accepted += 1;
            }
        }
        assert!(accepted > 10, "{accepted}");
    }
}
