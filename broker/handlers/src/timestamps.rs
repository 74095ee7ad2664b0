//! The limits on the timestamps of produced records.
//!
//! The limits count from every time that may be right, so a broker whose clock is suspect accepts a correct timestamp.
//! A broker cannot detect every wrong clock. Each refusal and the status therefore say how far the timestamp is from the clock.

use quire_host::clock::{ClockSkew, SystemClock};
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::batch::{TimestampLimits, ValidationError};
use quire_protocol::topic_config::{MessageTimestampType, timestamp_limits};

use super::authorized::WritablePartition;
use super::context::Context;

impl WritablePartition<'_> {
    /// Returns the timestamps that the topic accepts now.
    pub fn timestamp_limits(&self) -> TimestampLimits {
        let image = self.caller.image();
        match image.topic(self.id().topic) {
            Some(topic) if topic.config.timestamp_type == MessageTimestampType::CreateTime => {
                timestamp_limits(&topic.notes.inert, self.caller.context.clock.possible_times())
            }
            _ => TimestampLimits::NONE,
        }
    }

    /// Returns the error for the producer. A refused timestamp is stored for the status, and the message compares it with the clock.
    pub fn on_invalid_records(&self, mut error: ValidationError) -> ValidationError {
        if let ValidationError::Timestamps { first, message, .. } = &mut error {
            let clock = &self.caller.context.clock;
            let difference = describe_difference(clock, clock.on_refused_timestamp(*first));
            *message = format!("{message}; {difference}");
        }
        error
    }
}

/// Reports a recent refusal. It is only a warning, because any producer can cause it.
pub(super) fn refusal_finding(context: &Context) -> Option<Finding> {
    let skew = context.clock.refused_skew()?;
    Some(Finding {
        summary: format!("broker {} has refused records for their timestamps", context.identity.broker),
        detail: describe_difference(&context.clock, skew).into(),
        check: Check::TimestampsRefused,
    })
}

fn describe_difference(clock: &SystemClock, skew: ClockSkew) -> String {
    let doubt = match clock.is_confirmed() {
        true => {
            "the other brokers confirm that clock, so check the producer's clock first, and then the brokers' source of time"
        }
        false => {
            "no other broker confirms that clock, so it may be wrong: check it, and the producer's clock"
        }
    };
    format!("by the broker's clock the timestamp is {skew}; {doubt}")
}
