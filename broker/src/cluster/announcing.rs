//! Repeats the parts of a broker's registration that older brokers drop.
//!
//! A controller of an earlier release does not store fields that it does not know, and other brokers of that release drop them from
//! their copy of the metadata. So a broker sends them again when its own image lacks them, and after another broker has registered.

use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::Broker;
use quire_engine::controller::{Image, Level, Request};
use quire_protocol::BrokerId;
use quire_shard::metadata_log::Metadata;

/// An announcement is retried at this interval, because an older controller rejects it until it is upgraded.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps this broker's feature level in every broker's metadata.
pub(super) async fn announce_feature_level(metadata: Arc<dyn Metadata>, broker: BrokerId) {
    let request = |epoch| Request::AnnounceLevel { broker, epoch, level: Level::CURRENT };
    keep_announced(&*metadata, broker, |own| own.level == Level::CURRENT, request).await;
}

/// Repeats an announcement whenever it may be missing, until metadata closes. `request` takes a broker epoch.
pub(crate) async fn keep_announced(
    metadata: &dyn Metadata,
    broker: BrokerId,
    is_stored: impl Fn(&Broker) -> bool,
    request: impl Fn(u64) -> Request,
) {
    let others = |image: &Image| -> Vec<_> {
        image.brokers().filter(|other| other.id != broker).map(|other| (other.id, other.epoch)).collect()
    };
    let mut changes = metadata.changes();
    let mut informed = Vec::new();
    loop {
        let image = changes.borrow_and_update().clone();
        let registered = others(&image);
        if let Some(own) = image.broker(broker).filter(|own| !is_stored(own) || registered != informed) {
            if let Err(error) = metadata.propose(request(own.epoch)).await {
                tracing::debug!(%error, "the controller did not accept an announcement");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            informed = registered;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
