//! Gives a record its last delivery alone, so that it is not given up for a crash that another record has caused.
//!
//! The session holds no other record meanwhile. A [claim](quire_engine::share::LastDeliveries) excludes other brokers' last deliveries.

use quire_protocol::TopicPartition;
use quire_services::share::Attachment;

use super::session::ShareSession;

/// The records that a session may acquire in its next response.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Admission {
    /// All but last deliveries.
    Ordinary,
    /// Also the last delivery of this partition, which is read first.
    Claimed(TopicPartition),
    /// None until the member has acknowledged its records.
    Nothing,
}

impl ShareSession {
    pub(super) async fn admit_records(&mut self) -> Admission {
        let claimed = self.claim.as_ref().and_then(|claim| self.attachment(claim.partition));
        if claimed.is_some_and(Attachment::has_locks) {
            return Admission::Nothing;
        }
        self.claim = None;

        let Some((id, attachment)) = self.next_last_delivery() else { return Admission::Ordinary };
        if self.partitions.values().flat_map(|partition| &partition.attachment).any(Attachment::has_locks) {
            return Admission::Nothing;
        }

        // Boxed, to keep the future of every other fetch small.
        let Some(claim) = Box::pin(attachment.claim_member()).await else { return Admission::Ordinary };
        self.claim = Some(claim);
        Admission::Claimed(id)
    }

    /// Renews the claim for a partition if the member holds its record, and otherwise releases it.
    pub(super) fn settle_claim(&mut self, id: TopicPartition) {
        let Some(claim) = self.claim.take_if(|claim| claim.partition == id) else { return };
        let Some(attachment) = self.attachment(id) else { return };
        if attachment.has_locks() {
            attachment.renew_claim(claim.clone());
            self.claim = Some(claim);
        } else {
            attachment.release_claim(claim);
        }
    }

    fn next_last_delivery(&self) -> Option<(TopicPartition, &Attachment)> {
        let fetched = self.partitions.iter().filter(|(_, partition)| partition.is_fetched);
        fetched
            .filter_map(|(id, partition)| Some((*id, partition.attachment.as_ref()?)))
            .find(|(_, attachment)| attachment.is_next_last_delivery() && attachment.next_read(1).is_some())
    }
}
