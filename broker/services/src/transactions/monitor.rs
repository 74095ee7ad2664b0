//! Looks for hanging transactions in the partitions and groups that this broker leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quire_cluster::cluster::ClusterView;
use quire_engine::controller::image::mirrors::MirrorState;
use quire_node::findings::{Findings, Reporter};
use quire_node::shutdown::Stopping;

use super::Transactions;
use super::hanging::{self, HangingCheck, PartitionTransaction, PendingWrite};

const INTERVAL: Duration = Duration::from_secs(1);

impl Transactions {
    /// Publishes and logs the hanging transactions until the broker stops.
    pub(super) async fn monitor_hanging(self: Arc<Self>, cluster: ClusterView, mut stopping: Stopping) {
        // Separate from the broker's findings, because a status names only the topics that its caller may describe.
        let (mut check, logged) = (HangingCheck::default(), Findings::default());
        loop {
            let hanging = tokio::select! {
                hanging = self.next_check(&cluster, &mut check) => hanging,
                () = stopping.wait_for_stop() => return,
            };
            logged.report(
                Reporter::Transactions,
                hanging::findings(&hanging, &self.runners.metadata.image(), |_, _| true),
            );
            self.hanging.send_replace(hanging);
        }
    }

    async fn next_check(&self, cluster: &ClusterView, check: &mut HangingCheck) -> Vec<PartitionTransaction> {
        tokio::time::sleep(INTERVAL).await;
        let wanted = check.begin(&self.open_transactions().await);
        let (listed, is_complete) = self.find_participants(&wanted).await;
        // Without a controller, this broker may no longer lead its partitions.
        let is_complete = is_complete && !cluster.has_lost_controller();
        check.finish(&self.open_transactions().await, &listed, is_complete)
    }

    async fn open_transactions(&self) -> BTreeSet<PartitionTransaction> {
        let mut all = BTreeSet::new();
        if self.runners.metadata.image().topic_named(quire_protocol::TRANSACTIONS_TOPIC).is_none() {
            return all;
        }
        for partition in self.local.partitions.open_handles().iter().filter(|it| it.role().is_leading) {
            // The coordinators of a mirror's transactions are in its source.
            if partition.mirror_state() != MirrorState::Writable {
                continue;
            }
            all.extend(partition.reader().open_transactions().iter().map(|open| PartitionTransaction {
                partition: partition.id(),
                write: PendingWrite::Records { first_offset: open.first_offset },
                producer: open.producer.id,
            }));
        }
        all.extend(self.local.groups.unstable_offsets().await.into_iter().map(|it| PartitionTransaction {
            partition: it.partition,
            write: PendingWrite::GroupOffset { group: it.group, transaction_number: it.number.0 },
            producer: it.producer,
        }));
        all
    }
}
