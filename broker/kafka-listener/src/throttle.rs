//! Quotas for Kafka's clients (KIP-219): a response reports a throttle time, and the broker enforces it on the next request.
//!
//! Only Produce, Fetch and ShareFetch are held back. A held Produce request stays in the socket. A held fetch uses up its own
//! `max_wait_ms`, and then gets a response without records, so that it never times out.

use std::time::Duration;

use quire_base::budget::StallDetector;
use quire_handlers::throttle::{self, ConnectionPermit, Throttle};
use quire_protocol::limits;
use quire_protocol::quota::QuotaKind;
use tokio::time::{Instant, sleep};

use super::api;
use super::client::Client;
use super::frames::{CloseReason, Request};

/// A throttled fetch is held for at least this long, so that a client that ignores throttle times cannot spin.
const FETCH_HOLD_MIN: Duration = Duration::from_millis(100);

/// A connection's permit, and its quota on produced bytes.
pub(super) struct ConnectionQuotas {
    produce: Throttle,
    /// `None` before the first request.
    permit: Option<ConnectionPermit>,
}

impl ConnectionQuotas {
    /// The client id is not known yet, but the user's debt already holds a first Produce request back.
    pub(super) fn new(client: &Client) -> ConnectionQuotas {
        ConnectionQuotas { produce: Throttle::new(&client.caller, QuotaKind::ProduceBytes, ""), permit: None }
    }

    /// Charges a request, and returns its throttle time. The first request names the client id under which the connection counts.
    /// Kafka's protocol has no error for a connection beyond its quota, so the broker closes it.
    pub(super) fn start_request(
        &mut self,
        client: &Client,
        request: &Request,
    ) -> Result<Duration, CloseReason> {
        if self.permit.is_none() {
            let permit = throttle::admit_connection(&client.caller, &request.client_id);
            self.permit = Some(permit.map_err(|error| CloseReason::rejected(error.message))?);
            self.produce.set_client_id(&request.client_id);
        }
        if request.api.key != api::PRODUCE {
            return Ok(Duration::ZERO);
        }
        self.produce.set_client_id(&request.client_id);
        Ok(self.charge_produce(request.body.len()))
    }

    /// Charges bytes of a Produce request that have arrived, and returns the throttle time.
    pub(super) fn charge_produce(&mut self, bytes: usize) -> Duration {
        if self.produce.limit().is_none() {
            return Duration::ZERO;
        }
        self.produce.charge(bytes);
        self.produce.delay()
    }

    /// Whether the next Produce request must wait.
    pub(super) fn is_muted(&mut self) -> bool {
        !self.produce.delay().is_zero()
    }

    /// Cancel-safe.
    pub(super) async fn wait_until_unmuted(&mut self) {
        self.produce.wait().await;
    }
}

/// Holds a fetch back while its connection is in debt, and takes that time from `max_wait_ms`. Returns whether it may read.
pub(super) async fn hold_fetch(client: &Client, throttle: &mut Throttle, max_wait_ms: &mut i32) -> bool {
    if throttle.delay().is_zero() {
        return true;
    }
    let started = Instant::now();
    let max_wait = Duration::from_millis((*max_wait_ms).max(0) as u64);
    let pace = StallDetector::new(0);
    let memory = [&client.requests];
    let mut stopping = client.caller.context.stopping.clone();
    let may_read = tokio::select! {
        biased;
        () = throttle.wait() => true,
        () = sleep(max_wait.clamp(FETCH_HOLD_MIN, limits::KAFKA_THROTTLE_TIME_MAX)) => false,
        () = client.fetch_interrupt.wait_until_set() => false,
        // Other requests are waiting for the memory that this request holds.
        () = pace.wait_for_stall(&memory), if memory[0].held() > 0 => false,
        () = stopping.wait_for_stop() => false,
    };
    *max_wait_ms = max_wait.saturating_sub(started.elapsed()).as_millis() as i32;
    may_read
}

/// Returns the throttle time of a Fetch response. It is capped, so that a consumer soon notices a raised quota.
pub(super) fn fetch_throttle_time_ms(delay: Duration) -> i32 {
    throttle_time_ms(delay.min(limits::KAFKA_THROTTLE_TIME_MAX))
}

/// Returns the whole delay in milliseconds. A Produce response must report all of it, because Java's client extends the
/// timeouts of its held requests only by the reported time.
pub(super) fn throttle_time_ms(delay: Duration) -> i32 {
    i32::try_from(delay.as_micros().div_ceil(1000)).unwrap_or(i32::MAX)
}
