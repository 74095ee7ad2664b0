//! Reports that a broker has started from a copy, whose partitions and coordinators may be from different moments.

use quire_cluster::cluster::ClusterView;
use quire_host::metadata_log::Metadata;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::command;
use quire_protocol::{TRANSACTIONS_TOPIC, sentence};

/// Raises the event, if the cluster has used transactions.
pub fn report(cluster: &ClusterView) {
    if cluster.metadata.image().topic_named(TRANSACTIONS_TOPIC).is_none() {
        return;
    }
    let finding = Finding {
        summary: format!("broker {} has started from a copy of its data directory", cluster.broker),
        detail: sentence!(
            "if the whole cluster was restored, transactions that ran during the backup may be partial, and their aborted \
             records may be committed; check them before their producers start: {}",
            command!("transaction list")
        ),
        check: Check::TransactionsCopied,
    };
    cluster.findings.raise(finding.into_event(cluster.broker));
}
