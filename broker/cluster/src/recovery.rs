//! Disaster recovery: turns one surviving broker into the whole cluster. The broker must be stopped.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_base::random::random;
use quire_engine::controller::Image;
use quire_engine::controller::brokers::recovery;
use quire_node::directory_mark::DirectoryMark;
use quire_node::identity::DataDirectoryError;
use quire_node::identity::{BrokerIdentity, LockedDirectory, Membership};
use quire_protocol::{BrokerId, Timestamp};
use quire_storage::disk::Disk;

use crate::raft::Member;
use crate::raft::offline::{self, OfflineNode};

pub use quire_engine::controller::brokers::recovery::RecoveredTopic;

/// Why a recovery cannot be planned or carried out.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The directory has no readable broker identity.
    #[error("{} holds no broker: name the data directory of a broker of the cluster", .0.display())]
    NoBroker(PathBuf),
    /// The broker never was in a cluster.
    #[error("{} holds a standalone broker: it needs no recovery, start it", .0.display())]
    Alone(PathBuf),
    /// The directory is in use.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// The broker's metadata cannot be read.
    #[error("the metadata in {} cannot be read: {what}", path.display())]
    Metadata {
        /// The metadata directory.
        path: PathBuf,
        /// The underlying error that caused the failure.
        what: String,
    },
    /// The broker is already the only broker of its cluster.
    #[error("broker {0} is the only broker of its cluster: there is nothing to recover")]
    Complete(BrokerId),
    /// The new metadata cannot be written.
    #[error("the metadata in {} cannot be written: {what}; nothing is lost, run the recovery again", path.display())]
    Write {
        /// The metadata directory.
        path: PathBuf,
        /// The underlying error that caused the failure.
        what: String,
    },
}

/// A broker that the recovery removes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostBroker {
    /// The broker's id.
    pub id: BrokerId,
    /// The broker's advertised host.
    pub host: String,
    /// The broker's advertised port.
    pub port: u16,
}

/// A planned recovery. Nothing changes before [`Recovery::carry_out`]. It holds the data directory's lock.
pub struct Recovery {
    disk: Arc<dyn Disk>,
    metadata_dir: PathBuf,
    _locked: LockedDirectory,
    identity: BrokerIdentity,
    offline: OfflineNode,
    plan: Plan,
}

enum Plan {
    /// A new recovery: the resulting metadata, and the brokers and data that are lost.
    Begin { image: Box<Image>, lost: Vec<LostBroker>, topics: Vec<RecoveredTopic> },
    /// Finishes an interrupted recovery, with this Raft node id.
    Finish { node: u64 },
}

impl std::fmt::Debug for Recovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recovery").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Recovery {
    /// Reads the metadata in `data_dir`, and computes the losses. Blocking.
    ///
    /// # Errors
    /// If the directory belongs to no cluster, is in use, or needs no recovery.
    pub fn plan(disk: Arc<dyn Disk>, data_dir: &Path) -> Result<Recovery, RecoveryError> {
        let dir = data_dir.to_owned();
        // The identity is read before the directory is locked, because locking creates missing files.
        let identity =
            BrokerIdentity::peek(&*disk, &dir).ok_or_else(|| RecoveryError::NoBroker(dir.clone()))?;
        let locked = LockedDirectory::open(&*disk, &dir)?;
        if identity.membership == Membership::Alone {
            return Err(RecoveryError::Alone(dir));
        }
        let metadata_dir = dir.join("metadata");
        let unreadable = |what: String| RecoveryError::Metadata { path: metadata_dir.clone(), what };
        let offline = offline::read(&*disk, &metadata_dir).map_err(|error| unreadable(error.to_string()))?;
        let plan = match offline.interrupted_node_id(identity.broker) {
            Some(node) => Plan::Finish { node },
            None => {
                let recovered =
                    recovery::recover_from_survivor(&offline.image, identity.broker).ok_or_else(|| {
                        unreadable("it does not name this broker, which never finished joining".to_owned())
                    })?;
                if recovered.removed.is_empty()
                    && offline.is_only_voter()
                    && !offline.image.is_behind_archive()
                {
                    return Err(RecoveryError::Complete(identity.broker));
                }
                let lost = recovered.removed.into_iter();
                let lost =
                    lost.map(|broker| LostBroker { id: broker.id, host: broker.host, port: broker.port });
                Plan::Begin {
                    image: Box::new(recovered.image),
                    lost: lost.collect(),
                    topics: recovered.topics,
                }
            }
        };
        Ok(Recovery { disk, metadata_dir, _locked: locked, identity, offline, plan })
    }

    /// The broker that becomes the cluster.
    pub fn broker(&self) -> BrokerId {
        self.identity.broker
    }

    /// Returns the cluster's id, which does not change.
    pub fn cluster_id(&self) -> &str {
        &self.identity.cluster_id
    }

    /// Whether this finishes an interrupted recovery.
    pub fn was_begun(&self) -> bool {
        matches!(self.plan, Plan::Finish { .. })
    }

    /// When this broker's metadata changed last. Later changes on other brokers are lost.
    pub fn metadata_changed_at(&self) -> Option<Timestamp> {
        self.offline.changed_at
    }

    /// Whether this broker's metadata could be read to its end. If not, changes after the damage are lost.
    pub fn is_metadata_whole(&self) -> bool {
        self.offline.is_whole || self.was_begun()
    }

    /// The brokers that are removed.
    pub fn lost_brokers(&self) -> &[LostBroker] {
        match &self.plan {
            Plan::Begin { lost, .. } => lost,
            Plan::Finish { .. } => &[],
        }
    }

    /// Each topic, and what it loses.
    pub fn topics(&self) -> &[RecoveredTopic] {
        match &self.plan {
            Plan::Begin { topics, .. } => topics,
            Plan::Finish { .. } => &[],
        }
    }

    /// Writes the new metadata. After an interruption at any point, plan and carry out again. Blocks on the disk.
    ///
    /// # Errors
    /// If a file cannot be written.
    pub fn carry_out(self) -> Result<(), RecoveryError> {
        let disk = Arc::clone(&self.disk);
        let dir = &self.metadata_dir;
        let broker = self.identity.broker;
        let done = match self.plan {
            Plan::Begin { image, .. } => {
                // 0 means no node.
                let node = u64::from_le_bytes(random()).max(1);
                let known = image.broker(broker).expect("the plan names it");
                let member = Member { broker, host: known.peer_host.clone(), port: known.peer_port };
                self.offline.force_quorum(disk, dir, node, member, &image)
            }
            Plan::Finish { node } => self.offline.finish(disk, dir, node),
        };
        done.map_err(|error| RecoveryError::Write { path: dir.clone(), what: error.to_string() })?;

        // The operator has declared the original cluster lost.
        let data_dir = dir.parent().expect("the metadata are in the data directory");
        DirectoryMark::open(self.disk, data_dir).make_original();
        Ok(())
    }
}
