//! Who asks, whatever the protocol.

use std::net::IpAddr;
use std::sync::Arc;

use quire_engine::controller::Image;
use quire_protocol::limits;
use tokio::sync::{Semaphore, watch};

use super::context::Context;
use super::validation::Validator;
use crate::budget::Account;

/// One client's connection, as handlers see it.
pub(crate) struct Caller {
    pub(crate) context: Arc<Context>,
    pub(crate) principal: String,
    pub(crate) host: IpAddr,
    pub(crate) validator: Validator,
    /// One permit for each read from the disk that its consumers have in hand.
    pub(crate) cold_reads: Semaphore,
    /// Its accounts in the broker's budgets of the same names.
    pub(crate) produce: Account,
    pub(crate) cold_read: Account,
    pub(crate) time_lookups: Account,
    /// The announced lengths of its batches that are still arriving (bytes). They must fit its share of the produce memory together, or
    /// they could wait for each other.
    pub(crate) receiving: Semaphore,
}

impl Caller {
    pub(crate) fn new(context: Arc<Context>, principal: String, host: IpAddr) -> Caller {
        Caller {
            validator: context.memory.validation.validator(&principal),
            produce: context.memory.produce.account(&principal),
            cold_read: context.memory.cold_read.account(&principal),
            time_lookups: context.memory.time_lookups.account(&principal),
            receiving: Semaphore::new(context.memory.produce.connection_max()),
            context,
            principal,
            host,
            cold_reads: Semaphore::new(limits::COLD_READS_PER_CONNECTION),
        }
    }

    pub(crate) fn image(&self) -> Arc<Image> {
        self.context.image()
    }

    /// Subscribes to later changes of permissions, users and revocations.
    pub(crate) fn permission_changes(&self) -> watch::Receiver<Arc<Image>> {
        let mut changes = self.context.access.clone();
        changes.mark_unchanged();
        changes
    }
}
