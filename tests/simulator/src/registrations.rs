//! Checks that the requests and state of a broker's old process never count for the next one.

use std::collections::BTreeMap;

use quire_engine::controller::image::records::Record;
use quire_engine::controller::{Request, Response};
use quire_protocol::{BrokerId, TopicPartition};

use super::broker::process_number;
use super::invariants::Violation;

/// The registrations that were committed.
#[derive(Debug, Default)]
pub struct Registrations {
    /// The number of each broker's last registered process.
    processes: BTreeMap<BrokerId, u64>,
    epochs: BTreeMap<BrokerId, u64>,
    /// The broker epochs when a partition entered a partition epoch.
    at_changes: BTreeMap<(TopicPartition, u32), BTreeMap<BrokerId, u64>>,
}

impl Registrations {
    /// Checks the next metadata record: no process registers after its successor.
    pub fn check_record(&mut self, record: &Record) -> Result<(), Violation> {
        match record {
            Record::BrokerRegistered(broker) => {
                self.epochs.insert(broker.id, broker.epoch);
                if let Some(process) = process_number(broker.incarnation)
                    && let Some(successor) = self.processes.insert(broker.id, process)
                    && successor > process
                {
                    return Err(Violation::RegisteredLate { broker: broker.id, process, successor });
                }
            }
            Record::PartitionsChanged { id, partitions } => {
                for changed in partitions {
                    let id = TopicPartition { topic: *id, partition: changed.index };
                    self.at_changes.insert((id, changed.partition_epoch), self.epochs.clone());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that an accepted ISR change named each replica's current broker epoch.
    pub fn check_isr_broker_epochs<E>(
        &self,
        request: &Request,
        answer: &Result<Response, E>,
    ) -> Result<(), Violation> {
        let (Request::ChangeInSync(change), Ok(Response::Partition { state, .. })) = (request, answer) else {
            return Ok(());
        };
        let partition = change.partition;
        let Some(epochs) = self.at_changes.get(&(partition, state.partition_epoch)) else { return Ok(()) };
        let stale = change.in_sync.iter().find(|(broker, epoch)| epochs.get(broker) != Some(epoch));
        stale.map_or(Ok(()), |(broker, _)| Err(Violation::StaleReplica { partition, broker: *broker }))
    }
}
