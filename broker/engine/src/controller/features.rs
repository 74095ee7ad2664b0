//! Raises the cluster's feature level.

use super::Refusal;
use super::image::Image;
use super::image::features::Level;
use super::image::records::Record;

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
