//! How long a question to several brokers waits for each of them.

use std::time::Duration;

use quire_protocol::BrokerId;
use quire_protocol::rpc::control::BrokerState;
use tokio::time::{sleep, timeout};

use crate::metadata::Metadata;

/// How long each broker is waited for.
pub(super) const EACH_BROKER_TIME: Duration = Duration::from_secs(2);
/// How long a fenced broker is waited for. It is still asked, because it may be starting or cut off from the others.
const FENCED_BROKER_TIME: Duration = Duration::from_millis(400);

/// The broker's answer, or the time limit that it missed.
pub(super) async fn in_time<T>(
    metadata: &Metadata,
    broker: BrokerId,
    answer: impl Future<Output = T>,
) -> Result<T, Duration> {
    let fenced = async {
        loop {
            sleep(FENCED_BROKER_TIME).await;
            let Ok(cluster) = metadata.describe_cluster().await else { continue };
            if cluster.brokers.iter().any(|it| it.id == broker.0 && it.state() == BrokerState::Fenced) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        answer = timeout(EACH_BROKER_TIME, answer) => answer.map_err(|_| EACH_BROKER_TIME),
        () = fenced => Err(FENCED_BROKER_TIME),
    }
}
