//! Looks for hanging transactions in the partitions and groups that this broker leads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::findings::{Findings, HealthCheck};
use crate::handlers::context::Context;
use crate::hanging::{self, HangingCheck, PartitionTransaction, PendingWrite};

const INTERVAL: Duration = Duration::from_secs(1);

/// Publishes and logs the hanging transactions until the broker stops.
pub(super) async fn run(context: Arc<Context>) {
    let mut stopping = context.stopping.clone();
    // Separate from the broker's findings, because a status names only the topics that its caller may describe.
    let (mut check, logged) = (HangingCheck::default(), Findings::default());
    loop {
        let hanging = tokio::select! {
            hanging = next_check(&context, &mut check) => hanging,
            () = stopping.wait_for_stop() => return,
        };
        logged.report(HealthCheck::Transactions, hanging::findings(&hanging, &context.image(), |_, _| true));
        context.hanging_transactions.send_replace(hanging);
    }
}

async fn next_check(context: &Context, check: &mut HangingCheck) -> Vec<PartitionTransaction> {
    tokio::time::sleep(INTERVAL).await;
    let wanted = check.begin(&open_transactions(context).await);
    let (listed, is_complete) = context.cluster.find_participants(&context.transactions, &wanted).await;
    // Without a controller, this broker may no longer lead its partitions.
    let is_complete = is_complete && !context.cluster.has_lost_controller();
    check.finish(&open_transactions(context).await, &listed, is_complete)
}

async fn open_transactions(context: &Context) -> BTreeSet<PartitionTransaction> {
    let mut all = BTreeSet::new();
    if context.image().topic_named(quire_protocol::TRANSACTIONS_TOPIC).is_none() {
        return all;
    }
    for partition in context.partitions.open_handles().iter().filter(|it| it.role().is_leading) {
        all.extend(partition.reader().open_transactions().iter().map(|open| PartitionTransaction {
            partition: partition.id(),
            write: PendingWrite::Records { first_offset: open.first_offset },
            producer: open.producer.id,
        }));
    }
    all.extend(context.coordinators.unstable_offsets().await.into_iter().map(|it| PartitionTransaction {
        partition: it.partition,
        write: PendingWrite::GroupOffset { group: it.group, transaction_number: it.number.0 },
        producer: it.producer,
    }));
    all
}
