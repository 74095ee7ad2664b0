//! The committed readers of a drill. Each reads every partition, so each must end with whole transfers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_checker::history::{Entry, EntryRead, Phase, Process, TransferAction};
use quire_client::{
    Client, ConsumeError, ConsumedRecord, ConsumerBuilder, IsolationLevel, Offset, PartitionIndex, Position,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::journal::Journal;
use crate::payload;
use crate::read_progress::ReadProgress;
use crate::workload::{CONSUMER_RETRY_TIME_MAX, WorkloadConfig, poll};

/// How often an idle reader compares its positions with the end offsets.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
const SEEK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) type Offsets = BTreeMap<PartitionIndex, Offset>;

pub(super) struct ReaderTask {
    pub load: Arc<WorkloadConfig>,
    pub journal: Arc<Journal>,
    pub client: Client,
    pub process: Process,
}

impl ReaderTask {
    /// Follows the topic until `ends` is set and reached. The consumer outlasts faults, so any error is a failure.
    ///
    /// With `seeks`, the reader regularly seeks to the offset after its last record, so that fetches start inside other transactions.
    pub(super) async fn follow(
        self,
        seeks: bool,
        ends: watch::Receiver<Option<Offsets>>,
    ) -> Result<(), ConsumeError> {
        let mut consumer = self.consumer().follow(true).build().await?;
        let mut next_seek = Instant::now() + SEEK_INTERVAL;
        loop {
            let has_reached = |ends: &Offsets| {
                consumer.positions().iter().all(|(partition, position)| Some(position) >= ends.get(partition))
            };
            if ends.borrow().as_ref().is_some_and(has_reached) {
                self.journal.append_transfer(self.process, TransferAction::Finished(Phase::Live));
                return Ok(());
            }
            let Ok(polled) = timeout(IDLE_INTERVAL, poll(&mut consumer)).await else { continue };
            let Some(records) = polled? else { return Ok(()) };
            self.record(Phase::Live, &records);
            if let Some(last) = records.last().filter(|_| seeks && Instant::now() >= next_seek) {
                consumer.seek(last.partition, Position::Offset(Offset(last.offset.0 + 1))).await?;
                next_seek = Instant::now() + SEEK_INTERVAL;
            }
        }
    }

    /// Reads every partition from its start to its last stable offset.
    pub(super) async fn read_everything(&self, progress: &ReadProgress) -> Result<(), ConsumeError> {
        let mut consumer = self.consumer().until(Position::End).build().await?;
        while let Some(records) = poll(&mut consumer).await? {
            records.iter().for_each(|record| progress.advance(record.partition, record.offset));
            self.record(Phase::Final, &records);
        }
        Ok(())
    }

    fn consumer(&self) -> ConsumerBuilder {
        let builder = self.client.consumer().topic(&self.load.topic).from(Position::Beginning);
        builder.isolation_level(IsolationLevel::ReadCommitted).retry_timeout(CONSUMER_RETRY_TIME_MAX)
    }

    fn record(&self, phase: Phase, records: &[ConsumedRecord]) {
        for records in records.chunk_by(|a, b| a.partition == b.partition) {
            let reads = records.iter().map(|record| self.decode(record)).collect();
            self.journal
                .append_transfer(self.process, TransferAction::Read(phase, records[0].partition, reads));
        }
    }

    /// A record that is corrupt, or in another partition than its account, becomes an entry that no producer sends.
    fn decode(&self, record: &ConsumedRecord) -> EntryRead {
        let entry = record.key_str().and_then(Entry::parse);
        let entry = entry.filter(|entry| entry.partition(self.load.partitions) == record.partition);
        EntryRead {
            offset: record.offset,
            transfer: payload::decode(self.load.seed, record.value.as_deref().unwrap_or_default()),
            entry: entry.unwrap_or(Entry { account: u32::MAX, amount: 0 }),
        }
    }
}
