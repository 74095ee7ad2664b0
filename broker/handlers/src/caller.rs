//! The authenticated client behind a request, independent of the protocol.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use metrics::Counter;
use quire_base::budget::Account;
use quire_engine::controller::Image;
use quire_engine::controller::image::acls::Requester;
use quire_engine::producer::ProducerOwner;
use quire_protocol::limits;
use quire_services::audit::{Origin, Protocol};
use tokio::sync::{Semaphore, watch};

use super::consumer_group::MatchCache;
use super::context::Context;
use super::recent_grants::RecentGrants;
use super::validation::Validator;

/// One client connection: its principal and its shares of the broker's resources.
pub struct Caller {
    pub context: Arc<Context>,
    pub principal: String,
    pub host: IpAddr,
    pub(super) protocol: Protocol,
    pub validator: Validator,
    /// One permit for each disk read that the connection's consumers hold.
    pub(crate) cold_reads: Semaphore,
    /// The connection's accounts in the broker's budgets of the same names.
    pub produce: Account,
    pub cold_read: Account,
    pub(crate) time_lookups: Account,
    pub(crate) key_reads: Account,
    pub request_threads: Account,
    /// The account for blocks in the archive's cache.
    pub(crate) archive_blocks: Account,
    /// Bounds the total announced length of batches that are still arriving (bytes). Together they must fit
    /// the connection's share of produce memory, or they could deadlock.
    pub(crate) receiving: Semaphore,
    pub(super) matches: MatchCache,
    pub(super) grants: RecentGrants,
    pub(super) producer_owner: ProducerOwner,
    produced_bytes: OnceLock<Counter>,
}

impl Caller {
    pub fn new(context: Arc<Context>, principal: String, host: IpAddr, protocol: Protocol) -> Caller {
        Caller {
            validator: context.memory.validation.create_validator(&principal),
            produce: context.memory.produce.open_account(&principal),
            cold_read: context.memory.cold_read.open_account(&principal),
            time_lookups: context.memory.time_lookups.open_account(&principal),
            key_reads: context.memory.key_reads.open_account(&principal),
            request_threads: context.memory.request_threads.open_account(&principal),
            archive_blocks: context.features.archive.reader.open_account(&principal),
            receiving: Semaphore::new(context.memory.produce.connection_max()),
            matches: MatchCache::default(),
            grants: RecentGrants::default(),
            producer_owner: ProducerOwner::of(&principal),
            produced_bytes: OnceLock::new(),
            context,
            principal,
            host,
            protocol,
            cold_reads: Semaphore::new(limits::COLD_READS_PER_CONNECTION),
        }
    }

    /// Returns a caller of the same user, for work that may outlive the connection.
    pub(super) fn for_background_work(&self) -> Caller {
        Caller::new(self.context.clone(), self.principal.clone(), self.host, self.protocol)
    }

    pub fn image(&self) -> Arc<Image> {
        self.context.image()
    }

    /// Returns the counter of the user's produced bytes. Only a user that produces gets one.
    pub(crate) fn produced_bytes(&self) -> &Counter {
        let counters = &self.context.metrics.principal_produce_bytes;
        self.produced_bytes.get_or_init(|| counters.for_key(self.principal.as_str()))
    }

    /// Identifies the caller in checks of permissions.
    pub(crate) fn requester(&self) -> Requester<'_> {
        Requester { principal: &self.principal, host: Some(self.host) }
    }

    /// Identifies the caller in the audit log.
    pub fn origin(&self) -> Origin {
        Origin::unknown(self.host, self.protocol).with_principal(&self.principal)
    }

    /// Subscribes to later changes of permissions, quotas, users and revocations.
    pub fn permission_changes(&self) -> watch::Receiver<Arc<Image>> {
        let mut changes = self.context.features.logins.access.clone();
        changes.mark_unchanged();
        changes
    }
}
