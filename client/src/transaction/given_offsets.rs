//! Transactions that commit offsets for a group without members. Only Quire's own tools use this.

use std::sync::atomic::Ordering;

use quire_protocol::rpc::control::{self, request, response};
use quire_protocol::sync::lock;
use quire_protocol::{Offset, TopicPartition};

use super::Transaction;
use crate::connection::broker_error;
use crate::error::Error;
use crate::group::coordinator::{Coordinator, wrong_response_error};
use crate::group::encode_offset;
use crate::producer::SendError;

/// With the longest metadata, this many offsets still fit into one request.
const OFFSETS_PER_REQUEST: usize = 64;

impl Transaction<'_> {
    /// Waits until the records so far are acknowledged.
    ///
    /// # Errors
    /// The transaction's first failure.
    #[doc(hidden)]
    pub async fn flush(&self) -> Result<(), SendError> {
        self.owner.session.producer.flush_transaction().await
    }

    /// Adds these offsets, each with its metadata, for a group that has no members. They take effect if the transaction commits.
    ///
    /// # Errors
    /// If the user may not reset the group, it has members, or it has committed a later offset. The transaction then aborts.
    #[doc(hidden)]
    pub async fn commit_given_offsets(
        &mut self,
        group: &str,
        offsets: &[(TopicPartition, Offset, String)],
    ) -> Result<(), Error> {
        if let Some(failure) = self.first_failure() {
            return Err(failure.into());
        }
        let call = self.start_call();
        let sent = self.send_given_offsets(group, offsets).await;
        call.finish();
        *lock(&self.failure) = sent.clone().err().map(SendError::from);
        sent
    }

    async fn send_given_offsets(
        &self,
        group: &str,
        offsets: &[(TopicPartition, Offset, String)],
    ) -> Result<(), Error> {
        const WHAT: &str = "commit offsets in a transaction";
        let session = &self.owner.session;
        let coordinator = Coordinator::new(session.client.clone(), group.to_owned());
        for chunk in offsets.chunks(OFFSETS_PER_REQUEST) {
            let offsets =
                Vec::from_iter(chunk.iter().map(|(id, offset, metadata)| control::CommittedOffset {
                    metadata: metadata.clone(),
                    ..encode_offset(*id, (*offset).into())
                }));
            let body = request::Body::CommitTransactionOffsets(control::CommitTransactionOffsetsRequest {
                transactional_id: session.identity.id().to_owned(),
                producer: Some(session.encoded_producer()),
                group: group.to_owned(),
                offsets,
                ..Default::default()
            });

            self.is_used.store(true, Ordering::Relaxed);
            let response = coordinator.send_with_retries(self.owner.timeout, WHAT, body).await?;
            let response::Body::CommitTransactionOffsets(response) = response else {
                return Err(wrong_response_error(WHAT));
            };
            if let Some(error) = response.errors.iter().find(|error| error.code != 0) {
                return Err(broker_error(error, ""));
            }
        }
        Ok(())
    }
}
