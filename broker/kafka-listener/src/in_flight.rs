//! The requests of one connection that have started, and have no response yet.
//!
//! Produce requests overlap each other. Any other request is alone.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use quire_node::slots::{BusyGuard, Slot};
use quire_protocol::limits;
use quire_services::metrics::{KafkaApiMetrics, Metrics};
use tokio::time::Instant;

use super::api::{self, Api, EncodedResponse};
use super::client::Client;
use super::frames::{CloseReason, Request};
use super::outcomes::ErrorCodes;
use super::produce::PendingProduce;

/// A connection starts no request with this many bytes in flight: more would cost memory and sync no faster.
const IN_FLIGHT_BYTES_MAX: usize = 16 * 1024 * 1024;

type PendingResponse<'a> =
    Pin<Box<dyn Future<Output = Result<EncodedResponse<'a>, CloseReason>> + Send + 'a>>;

#[derive(Default)]
pub(super) struct InFlight<'a> {
    produces: VecDeque<(Box<PendingProduce<'a>>, RequestMeter<'a>)>,
    /// The total length of `produces`.
    produce_bytes: usize,
    /// How many of the oldest Produce requests have passed their deadlines.
    timed_out: usize,
    other: Option<(PendingResponse<'a>, RequestMeter<'a>)>,
}

/// The responses that are ready, in the order of their requests.
pub(super) enum Responses<'a> {
    /// One sync commits the records of many requests, so their responses share a write. An error ends the connection after that write.
    Produce(BytesMut, Result<(), CloseReason>),
    Other(Result<EncodedResponse<'a>, CloseReason>),
}

/// Counts one request in the metrics, and as work of its connection.
pub(super) struct RequestMeter<'a> {
    totals: &'a Metrics,
    api: &'a KafkaApiMetrics,
    len: usize,
    started: Instant,
    /// `None` for ApiVersions and Metadata, which idle clients send too.
    _work: Option<BusyGuard>,
}

/// Which requests can start behind those in flight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PipelineAdmission {
    Any,
    Produce,
    None,
}

impl<'a> InFlight<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.produces.is_empty() && self.other.is_none()
    }

    pub(super) fn admission(&self) -> PipelineAdmission {
        if self.is_empty() {
            return PipelineAdmission::Any;
        }
        let overlaps = self.other.is_none()
            && self.produces.len() < limits::PRODUCE_WINDOW_BATCHES as usize
            && self.produce_bytes < IN_FLIGHT_BYTES_MAX;
        if overlaps { PipelineAdmission::Produce } else { PipelineAdmission::None }
    }

    pub(super) fn push_produce(&mut self, request: Box<PendingProduce<'a>>, meter: RequestMeter<'a>) {
        assert!(self.other.is_none(), "only Produce requests overlap");
        self.produce_bytes += meter.len;
        self.produces.push_back((request, meter));
    }

    pub(super) fn push_other(&mut self, response: PendingResponse<'a>, meter: RequestMeter<'a>) {
        assert!(self.is_empty(), "only Produce requests overlap");
        self.other = Some((response, meter));
    }

    /// Returns when [`InFlight::time_out`] must be called. A later request cannot get its response before the oldest.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.produces.front().map(|(request, _)| request.deadline())
    }

    /// Stops waiting for the replies of the oldest Produce requests, as far as their deadlines have passed.
    pub(super) fn time_out(&mut self, now: Instant) {
        self.timed_out = self.produces.iter().take_while(|(request, _)| request.deadline() <= now).count();
    }

    /// Removes the requests whose responses are ready.
    pub(super) fn poll_responses(&mut self, context: &mut Context<'_>) -> Poll<Responses<'a>> {
        if let Some((response, meter)) = &mut self.other {
            let response = ready!(response.as_mut().poll(context));
            let sent = response.as_ref().ok().map(|it| (it.pieces.iter().map(Bytes::len).sum(), &it.errors));
            meter.count_response(sent, Instant::now());
            self.other = None;
            return Poll::Ready(Responses::Other(response));
        }
        if !self.is_oldest_ready(context) {
            return Poll::Pending;
        }

        let now = Instant::now();
        let mut bytes = BytesMut::new();
        let mut outcome = self.respond_to_oldest(&mut bytes, now);
        while outcome.is_ok() && self.is_oldest_ready(context) {
            outcome = self.respond_to_oldest(&mut bytes, now);
        }
        Poll::Ready(Responses::Produce(bytes, outcome))
    }

    fn is_oldest_ready(&self, context: &Context<'_>) -> bool {
        self.produces
            .front()
            .is_some_and(|(request, _)| self.timed_out > 0 || request.poll_replies(context).is_ready())
    }

    fn respond_to_oldest(&mut self, bytes: &mut BytesMut, now: Instant) -> Result<(), CloseReason> {
        let (request, meter) = self.produces.pop_front().expect("a request is ready");
        self.produce_bytes -= meter.len;
        self.timed_out = self.timed_out.saturating_sub(1);

        let response = request.respond(now);
        meter.count_response(response.as_ref().ok().map(|(bytes, errors)| (bytes.len(), errors)), now);
        bytes.unsplit(response?.0);
        Ok(())
    }
}

impl<'a> RequestMeter<'a> {
    pub(super) fn start(
        client: &'a Client,
        slot: &Slot,
        request: &Request,
        now: Instant,
    ) -> RequestMeter<'a> {
        let work = match request.api.key {
            api::API_VERSIONS | api::METADATA => None,
            _ => Some(slot.mark_busy()),
        };
        let meter = RequestMeter {
            totals: &client.caller.context.metrics,
            api: &client.listener.metrics[&request.api.key],
            len: request.body_len(),
            started: now,
            _work: work,
        };
        meter.count_received(request.body.len());
        meter
    }

    pub(super) fn count_received(&self, bytes: usize) {
        self.api.received_bytes.increment(bytes as u64);
    }

    /// Counts a request that ended its connection before it could start.
    pub(super) fn count_failed_start(&self) {
        self.totals.count_kafka_response(self.api.name, None);
    }

    /// `sent` has the response's length and errors. It is `None` if the request ends its connection.
    fn count_response(&self, sent: Option<(usize, &ErrorCodes)>, now: Instant) {
        self.api.seconds.record(now - self.started);
        let Some((len, errors)) = sent else { return self.totals.count_kafka_response(self.api.name, None) };
        self.api.sent_bytes.increment(len as u64);
        match &errors.0[..] {
            [] => self.totals.count_kafka_success(self.api),
            errors => self.totals.count_kafka_response(self.api.name, Some(errors)),
        }
    }
}

impl PipelineAdmission {
    pub(super) fn admits(self, request: &Request) -> bool {
        if request.is_streamed() { self == PipelineAdmission::Any } else { self.admits_api(request.api) }
    }

    pub(super) fn admits_api(self, api: &Api) -> bool {
        self == PipelineAdmission::Any || (self == PipelineAdmission::Produce && api.key == api::PRODUCE)
    }
}
