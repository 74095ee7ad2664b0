//! Asks all transaction coordinators whether they will end transactions that are open in partitions and groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_engine::transaction::request::Participant;
use quire_protocol::rpc::peer::{
    ParticipantsRequest, ParticipantsResponse, ProducerParticipant, request, response,
};
use quire_protocol::{BrokerId, CollectBTree, PartitionIndex, ProducerId, TRANSACTIONS_TOPIC, limits};

use super::Transactions;
use super::peer::{decode_participant, encode_participant};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);
/// An entry is at most as large as a marker, so the same limit applies.
const PRODUCERS_PER_REQUEST_MAX: usize = limits::MARKERS_PER_REQUEST_MAX;

/// The result of a lookup at some of the coordinators.
#[derive(Default)]
struct FoundParticipants {
    /// The partitions of `__transaction_state` whose coordinators have responded.
    coordinators: BTreeSet<PartitionIndex>,
    /// The producers and participants for which one of them will write a marker.
    found: BTreeSet<(ProducerId, Participant)>,
}

impl Transactions {
    /// Returns the producers and participants for which a coordinator will write a marker, and whether every coordinator has responded.
    pub(super) async fn find_participants(
        &self,
        wanted: &[(ProducerId, Participant)],
    ) -> (BTreeSet<(ProducerId, Participant)>, bool) {
        let image = self.runners.metadata.image();
        let partitions = || image.topic_named(TRANSACTIONS_TOPIC).into_iter().flat_map(|it| &it.partitions);
        let brokers = partitions().filter_map(|partition| partition.leader).collect_set();
        let mut found = BTreeSet::new();
        let mut is_complete = true;
        for wanted in wanted.chunks(PRODUCERS_PER_REQUEST_MAX) {
            let ask = |broker| async move {
                if broker == self.runners.broker {
                    return (broker, self.find_here(wanted.iter().cloned().collect_set()).await);
                }
                let producers = wanted.iter().map(encode).collect();
                let request = request::Body::Participants(ParticipantsRequest { producers });
                match self.peers.call_for_clients(broker, request, RESPONSE_TIME_MAX).await {
                    Ok(response::Body::Participants(response)) => (broker, decode_response(&response)),
                    _ => (broker, FoundParticipants::default()),
                }
            };
            let replies = join_all(brokers.iter().copied().map(ask)).await;
            // A deposed coordinator lacks the transactions that began after it, so only the leader's response counts.
            is_complete &= partitions().all(|partition| {
                replies.iter().any(|(broker, reply)| {
                    partition.leader == Some(*broker) && reply.coordinators.contains(&partition.index)
                })
            });
            found.extend(replies.into_iter().flat_map(|(_, reply)| reply.found));
        }
        (found, is_complete)
    }

    /// Asks the active coordinators of this broker.
    async fn find_here(&self, wanted: BTreeSet<(ProducerId, Participant)>) -> FoundParticipants {
        let wanted = Arc::new(wanted);
        let replies =
            self.runners.inspect_all(move |index, it| (index, it.machine().find_participants(&wanted)));
        let (coordinators, found): (_, Vec<_>) = replies.await.into_iter().unzip();
        FoundParticipants { coordinators, found: found.into_iter().flatten().collect_set() }
    }
}

/// Serves another broker's request.
pub(super) async fn respond(
    own: Arc<Transactions>,
    _: BrokerId,
    request: ParticipantsRequest,
) -> response::Body {
    let reply = own.find_here(request.producers.iter().filter_map(decode).collect_set()).await;
    response::Body::Participants(ParticipantsResponse {
        coordinators: reply.coordinators.iter().map(|index| index.0).collect(),
        found: reply.found.iter().map(encode).collect(),
    })
}

fn decode_response(response: &ParticipantsResponse) -> FoundParticipants {
    FoundParticipants {
        coordinators: response.coordinators.iter().copied().map(PartitionIndex).collect_set(),
        found: response.found.iter().filter_map(decode).collect_set(),
    }
}

fn encode((producer, participant): &(ProducerId, Participant)) -> ProducerParticipant {
    ProducerParticipant { producer_id: producer.0, participant: Some(encode_participant(participant)) }
}

fn decode(it: &ProducerParticipant) -> Option<(ProducerId, Participant)> {
    Some((ProducerId(it.producer_id), decode_participant(it.participant.clone()?)?))
}
