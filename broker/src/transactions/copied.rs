//! Reports that a broker has started from a copy, whose partitions and coordinators may be from different moments.

use std::time::Duration;

use quire_protocol::TRANSACTIONS_TOPIC;
use quire_shard::metadata_log::Metadata;
use tokio::time::timeout;

use crate::cluster::ClusterView;
use crate::findings::{Finding, HealthCheck};
use crate::shutdown::Stopping;

const REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);

/// Shows the finding for a day, if the cluster has used transactions.
pub(crate) async fn report(cluster: ClusterView, mut stopping: Stopping) {
    if cluster.metadata.image().topic_named(TRANSACTIONS_TOPIC).is_none() {
        return;
    }
    let finding = Finding {
        summary: format!("broker {} has started from a copy of its data directory", cluster.broker),
        detail: "if the whole cluster was restored, transactions that ran during the backup may be partial, and their aborted records \
                 may be committed; check them before their producers start: quire transaction list"
            .to_owned(),
        needs_action: false,
    };
    cluster.findings.report(HealthCheck::CopiedTransactions, vec![finding]);

    if timeout(REPORTED_FOR, stopping.wait_for_stop()).await.is_err() {
        cluster.findings.report(HealthCheck::CopiedTransactions, Vec::new());
    }
}
