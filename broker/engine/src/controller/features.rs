//! Raises the feature levels of the cluster and of its brokers.

use quire_protocol::{BrokerId, limits};

use super::image::Image;
use super::image::features::{Feature, Level};
use super::image::records::Record;
use super::{Refusal, Request, brokers};

impl Request {
    /// Returns the request that enables a feature whose data is written outside the metadata log.
    pub fn enable_feature(feature: Feature) -> Request {
        Request::RaiseLevel { level: feature.level() }
    }
}

/// Raises the cluster's level to at least `level`. A decision that uses a feature puts these records first.
pub(super) fn raise_level(image: &Image, level: Level) -> Result<Vec<Record>, Refusal> {
    match image.broker_below_level(level) {
        Some(older) => Err(Refusal::OlderBroker { broker: older.id, level }),
        None if level <= image.level.max(Level::IMPLICIT_LEVEL_MAX) => Ok(Vec::new()),
        None => Ok(vec![Record::LevelRaised { level }]),
    }
}

/// Returns the level that a cluster needs for `count` permissions, quota entries or users.
pub(super) fn level_for_count(count: usize, what: &'static str, max: usize) -> Result<Level, Refusal> {
    if count > max {
        return Err(Refusal::TooMany { what, max });
    }
    Ok(if count > limits::ACCESS_ITEMS_AT_ONCE { Feature::LargeAccessLists.level() } else { Level(0) })
}

/// Records a broker's level, even if this image has it, because another broker's image may not.
pub(super) fn record_broker_level(
    image: &Image,
    broker: BrokerId,
    epoch: u64,
    level: Level,
) -> Result<Vec<Record>, Refusal> {
    brokers::registered_broker(image, broker, epoch)?;
    let record = |cluster_id| Record::LevelAnnounced { cluster_id, broker, epoch, level };
    Ok(image.cluster_id.clone().map(record).into_iter().collect())
}

impl Image {
    /// As [`Image::supports`].
    ///
    /// # Errors
    /// Names a broker that lacks the feature.
    pub fn require_support(&self, feature: Feature) -> Result<(), Refusal> {
        let level = feature.level();
        self.broker_below_level(level)
            .map_or(Ok(()), |older| Err(Refusal::OlderBroker { broker: older.id, level }))
    }
}
