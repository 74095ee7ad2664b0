//! Handles changes of throttle rates, and checks the lists of throttled replicas.

use quire_protocol::BrokerId;
use quire_protocol::topic_config::{
    NOTED_VALUE_BYTES_MAX, THROTTLED_FOLLOWERS, THROTTLED_LEADERS, TopicConfigError,
};

use crate::controller::image::Image;
use crate::controller::image::records::Record;
use crate::controller::image::throttles::{RATE_NAMES, Rates};
use crate::controller::{ConfigNotes, Refusal};

/// How long a list of throttled replicas may be for each partition of its topic (bytes). Every broker keeps the lists in memory.
const LIST_BYTES_PER_PARTITION: usize = 128;

/// A request to change throttle rates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeThrottles {
    /// The broker; `None` changes the defaults for all brokers.
    pub broker: Option<BrokerId>,
    /// Rates to set.
    pub set: Rates,
    /// Rates to remove.
    pub unset: Vec<String>,
}

/// Returns no records if nothing changes.
pub(crate) fn change(image: &Image, request: ChangeThrottles) -> Result<Vec<Record>, Refusal> {
    let ChangeThrottles { broker, set, unset } = request;
    if let Some(broker) = broker.filter(|id| image.broker(*id).is_none()) {
        return Err(Refusal::UnknownBroker { broker });
    }
    if let Some(name) = set.keys().find(|name| !RATE_NAMES.contains(&name.as_str())) {
        return Err(
            TopicConfigError::UnknownKey { key: name.chars().take(64).collect(), nearest: None }.into()
        );
    }
    let before = image.throttles.get(&broker).cloned().unwrap_or_default();
    let mut rates = before.clone();
    rates.retain(|name, _| !unset.contains(name));
    rates.extend(set);
    if rates == before {
        return Ok(Vec::new());
    }
    Ok(vec![Record::ThrottlesChanged { broker, rates }])
}

/// Fails if a list of throttled replicas is longer than a topic with this many partitions needs.
pub(crate) fn check_lists(notes: &ConfigNotes, partitions: u32) -> Result<(), TopicConfigError> {
    let max = NOTED_VALUE_BYTES_MAX.max(LIST_BYTES_PER_PARTITION * partitions as usize);
    for key in [THROTTLED_FOLLOWERS, THROTTLED_LEADERS] {
        if let Some(list) = notes.inert.get(key).filter(|list| list.len() > max) {
            let expected = format!("at most {max} bytes for {partitions} partitions, or *");
            return Err(TopicConfigError::Value { key, value: list.chars().take(64).collect(), expected });
        }
    }
    Ok(())
}
