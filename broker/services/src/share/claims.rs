//! Both ends of the request with which a leader claims a member for a [last delivery](LastDeliveries).

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::threads::spawn_task;
use quire_engine::share::{Claim, LastDeliveries};
use quire_host::clock::Clock;
use quire_peers::peers::request_kind;
use quire_protocol::rpc::peer::{LastDeliveryRequest, LastDeliveryResponse, request, response};
use quire_protocol::{PartitionIndex, TopicId, TopicPartition};

use super::{Attachment, Shares, lock};

/// A claim outlasts its record's lock by this time, because the lock begins only after the response.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Claims {
    granted: Mutex<LastDeliveries>,
    sent: AtomicU64,
}

pub(super) fn serve(shares: &Arc<Shares>) {
    shares.cluster.peers.register(
        request_kind!(LastDelivery),
        Arc::downgrade(shares),
        |shares, _, request| async move {
            let is_refused = shares.upgrade().is_some_and(|shares| !shares.decide_claim(request));
            response::Body::LastDelivery(LastDeliveryResponse { is_refused })
        },
    );
}

impl Attachment {
    /// Returns `None` while the member has a last delivery of another partition.
    pub async fn claim_member(&self) -> Option<Claim> {
        let shares = &self.share.shares;
        let claim = Claim {
            group: self.share.account.group.clone(),
            member: self.holder.id.0.clone(),
            partition: self.share.log.id(),
            number: shares.claims.sent.fetch_add(1, Relaxed),
        };
        shares.send_claim(&claim, self.claim_duration()).await.then_some(claim)
    }

    pub fn renew_claim(&self, claim: Claim) {
        self.send_in_background(claim, self.claim_duration());
    }

    pub fn release_claim(&self, claim: Claim) {
        self.send_in_background(claim, Duration::ZERO);
    }

    fn claim_duration(&self) -> Duration {
        self.share.config().lock_duration + RESPONSE_TIME_MAX
    }

    fn send_in_background(&self, claim: Claim, duration: Duration) {
        let shares = self.share.shares.clone();
        spawn_task("share claim", async move {
            shares.send_claim(&claim, duration).await;
        });
    }
}

impl Shares {
    /// Returns `false` only for a refusal, so that deliveries continue while the coordinator is older or unreachable.
    async fn send_claim(&self, claim: &Claim, duration: Duration) -> bool {
        let Ok(coordinator) = self.store.coordinator_of(&claim.group) else { return true };
        let body = request::Body::LastDelivery(LastDeliveryRequest {
            group: claim.group.to_string(),
            member: claim.member.to_string(),
            topic_id: claim.partition.topic.0.to_vec().into(),
            partition: claim.partition.partition.0,
            number: claim.number,
            duration_ms: u32::try_from(duration.as_millis()).unwrap_or(u32::MAX),
        });

        let reply = self.cluster.peers.call_for_clients(coordinator, body, RESPONSE_TIME_MAX).await;
        !matches!(reply, Ok(response::Body::LastDelivery(LastDeliveryResponse { is_refused: true })))
    }

    fn decide_claim(&self, request: LastDeliveryRequest) -> bool {
        let Some(topic) = TopicId::from_slice(&request.topic_id) else { return true };
        let claim = Claim {
            group: request.group.into(),
            member: request.member.into(),
            partition: TopicPartition { topic, partition: PartitionIndex(request.partition) },
            number: request.number,
        };

        let mut granted = lock(&self.claims.granted);
        if request.duration_ms == 0 {
            granted.release(&claim);
            return true;
        }
        granted.claim(self.clock.now().time, claim, Duration::from_millis(request.duration_ms.into()))
    }
}
