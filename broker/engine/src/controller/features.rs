//! Raises the cluster's feature level.

use super::image::Image;
use super::image::features::{Feature, Level};
use super::image::records::Record;
use super::{Refusal, Request};

impl Request {
    /// Returns the request that enables a feature whose data is written outside the metadata log.
    pub fn enable_feature(feature: Feature) -> Request {
        Request::RaiseLevel { level: feature.level() }
    }
}

/// Raises the cluster's level to at least `level`. A decision that uses a feature puts these records first.
///
/// No registration prevents a raise to the floor. A broker that registered below the floor is refused when it connects, and may never
/// return.
pub(super) fn raise_level(image: &Image, level: Level) -> Result<Vec<Record>, Refusal> {
    if level <= image.level {
        return Ok(Vec::new());
    }
    if level > Level::FLOOR
        && let Some(older) = image.broker_below_level(level)
    {
        return Err(Refusal::OlderBroker { broker: older.id, level });
    }
    Ok(vec![Record::LevelRaised { level }])
}
