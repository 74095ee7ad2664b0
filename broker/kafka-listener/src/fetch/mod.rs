//! Fetch: returns records of many partitions in one response, and long-polls until there are enough.
//!
//! Batches are sent as zero-copy slices of the log's memory maps, without our frame headers. Only those of
//! `__consumer_offsets` are converted (`offsets_view.rs`). A fetch session (`session.rs`) leaves idle partitions out.
//!
//! A fetch starts the downloads of all its archived partitions, and responds with what is ready.

mod framing;
mod offsets_view;
mod part;
pub(super) mod session;
pub(super) mod state;

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use quire_base::budget::{Reservation, StallDetector};
use quire_engine::controller::Image;
use quire_engine::controller::image::acls::Resource;
use quire_handlers::authorized::{AuthorizedTopic, ToConsume};
use quire_handlers::describe;
use quire_protocol::acl::Operation;
use quire_protocol::{TopicPartition, limits};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::api::{EncodedResponse, RequestHeader};
use super::client::Client;
use super::errors;
use super::partitions;
use super::throttle::{fetch_throttle_time_ms, hold_fetch};
use framing::{FetchEncoder, TOPIC_ID_VERSION};
use part::{FetchContext, PartitionRead};
use session::{FetchKind, NO_SESSION, ReadConditions, SessionSlot};
use state::FetchState;

/// The memory of a partition while a fetch runs (bytes).
const PARTITION_READ_BYTES: usize = 384;
const _: () =
    assert!(size_of::<FetchPartition>() + size_of::<PartitionRead<'static>>() <= PARTITION_READ_BYTES);
/// A fetch of up to this many partitions reserves no memory, so it never waits for larger fetches.
const UNCOUNTED_PARTITIONS_MAX: usize = 64;

/// Responds once there are `min_bytes`, `max_wait_ms` has passed, or an error or redirect must be reported.
pub(super) async fn respond<'a>(
    client: &'a Client,
    head: RequestHeader,
    client_id: &str,
    mut request: FetchRequest,
) -> EncodedResponse<'a> {
    if request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0 {
        let (whole, each) = match describe::admits(
            &client.caller,
            &client.caller.image(),
            Operation::ClusterAction,
            Resource::Cluster,
        ) {
            true => (errors::INVALID_REQUEST, errors::INVALID_REQUEST),
            false => (errors::NONE, errors::TOPIC_AUTHORIZATION_FAILED),
        };
        let parts = requested_partitions(&request.topics, |_| Err(each));
        let encoder = FetchEncoder::new(head, whole, NO_SESSION, 0);
        return encoder.encode_response(&request.topics, parts, None);
    }

    let mut session = client.fetch_session.lock().await;
    let kind = match session.open(&mut request, head.version >= TOPIC_ID_VERSION, new_session_id) {
        Ok(kind) => kind,
        Err(error) => {
            return FetchEncoder::new(head, error, NO_SESSION, 0).encode_response(&[], Vec::new(), None);
        }
    };
    let mut state = client.fetch_state.lock().await;
    let mut throttle = state.take_throttle(&client.caller, client_id);
    // Boxed, to keep the future of a fetch without a quota small.
    let may_read = throttle.limit().is_none()
        || Box::pin(hold_fetch(client, &mut throttle, &mut request.max_wait_ms)).await;

    // The wait counts as part of the poll, so that queued fetches do not each hold the memory for a whole poll.
    let queued_at = Instant::now();
    let _memory = reserve_reads(client, &request, kind, &session).await;
    request.max_wait_ms = request.max_wait_ms.saturating_sub(queued_at.elapsed().as_millis() as i32);

    // Subscribe before authorizing: a poll ends when permissions change, and the next is authorized again.
    let access = client.caller.permission_changes();
    let resolve = |topic: &FetchTopic| {
        if head.version >= TOPIC_ID_VERSION && topic.topic_id.is_nil() {
            return Err(errors::UNKNOWN_TOPIC_ID);
        }
        partitions::authorize::<ToConsume>(client, &topic.topic, topic.topic_id)
    };
    let mut topics = topics_to_read(client, &mut request, kind, &mut session, &mut state);
    let mut parts = requested_partitions(&topics, resolve);
    let mut fetch = FetchContext {
        client,
        client_id,
        state: &mut state,
        rack: &request.rack_id,
        isolation: partitions::isolation_level(request.isolation_level),
        bytes: 0,
        // A response holds at most a second's quota, so that throttle times stay short.
        bytes_max: u64::try_from(request.max_bytes).unwrap_or(0).min(throttle.limit().unwrap_or(u64::MAX))
            as usize,
        converted: 0,
        // A throttled fetch still reports offsets and errors, which keeps its session up to date.
        is_full: !may_read,
        cold_read: None,
    };

    // A request without partitions closes a session, and its client waits for the response.
    if kind != FetchKind::Sessionless || parts.iter().any(|parts| !parts.is_empty()) {
        let add_changed = |changed: &[TopicPartition], parts: &mut Vec<Vec<PartitionRead<'a>>>| {
            // A fetch outside the connection's session passes the changes on too, because it has taken them.
            let activated = session.activate(changed);
            if kind == FetchKind::Incremental {
                parts.extend(requested_partitions(&activated, resolve));
                topics.extend(activated);
            }
        };
        long_poll(&mut fetch, &mut parts, &request, access, add_changed).await;
    }

    client.caller.context.metrics.consume_bytes.increment(fetch.bytes as u64);
    throttle.charge(fetch.bytes);
    let cold_read = fetch.cold_read;
    let throttle_time = fetch_throttle_time_ms(throttle.delay());
    state.throttle = Some(throttle);
    parts.iter_mut().flatten().for_each(|part| part.store_cursor(&mut state));
    if kind != FetchKind::Sessionless {
        session.report_deleted_topics(client, &topics, &mut parts);
    }
    let session_id = session.finish(kind, &mut topics, &mut parts);
    FetchEncoder::new(head, errors::NONE, session_id, throttle_time)
        .encode_response(&topics, parts, cold_read)
}

/// Ids are random, so that a proxy that moves a client to another connection cannot put it into another's session.
fn new_session_id() -> i32 {
    ((RandomState::new().hash_one(()) >> 33) as i32).max(1)
}

/// Waits for the memory of all partitions that the fetch may read. In a session, any idle partition can become active during the poll.
async fn reserve_reads(
    client: &Client,
    request: &FetchRequest,
    kind: FetchKind,
    session: &SessionSlot,
) -> Option<Reservation> {
    let partitions = match kind {
        FetchKind::Incremental => session.partition_count(),
        FetchKind::Full | FetchKind::Sessionless => {
            request.topics.iter().map(|topic| topic.partitions.len()).sum()
        }
    };
    if partitions <= UNCOUNTED_PARTITIONS_MAX {
        return None;
    }
    Some(client.fetch_reads.reserve(partitions * PARTITION_READ_BYTES).await)
}

/// Returns the partitions that a fetch reads at first: those of a full request, or the active ones of its session.
fn topics_to_read(
    client: &Client,
    request: &mut FetchRequest,
    kind: FetchKind,
    session: &mut SessionSlot,
    state: &mut FetchState,
) -> Vec<FetchTopic> {
    let requested = request.topics.iter().map(|topic| topic.partitions.len()).sum();
    if state.shrink_to(session.partition_count().max(requested)) {
        // The idle partitions have lost their subscriptions.
        session.set_conditions(None);
    }
    session.set_conditions(ReadConditions::of(client, request));
    session.activate(&state.take_changes());

    match kind {
        FetchKind::Incremental => session.active_topics(),
        FetchKind::Full | FetchKind::Sessionless => std::mem::take(&mut request.topics),
    }
}

fn requested_partitions<'a>(
    topics: &[FetchTopic],
    resolve: impl Fn(&FetchTopic) -> Result<AuthorizedTopic<'a, ToConsume>, i16>,
) -> Vec<Vec<PartitionRead<'a>>> {
    let of_topic = |topic: &FetchTopic| {
        let found = resolve(topic);
        topic.partitions.iter().map(|request| PartitionRead::new(found, request)).collect()
    };
    topics.iter().map(of_topic).collect()
}

/// `add_changed` appends the changed partitions that the fetch has not read yet.
async fn long_poll<'a>(
    fetch: &mut FetchContext<'a, '_>,
    parts: &mut Vec<Vec<PartitionRead<'a>>>,
    request: &FetchRequest,
    mut access: watch::Receiver<Arc<Image>>,
    mut add_changed: impl FnMut(&[TopicPartition], &mut Vec<Vec<PartitionRead<'a>>>),
) {
    // The wait is capped, because the request holds memory meanwhile.
    let due = Instant::now()
        + Duration::from_millis(request.max_wait_ms.max(0) as u64).min(limits::MESSAGE_TIME_MAX);
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
    let mut stopping = fetch.client.caller.context.stopping.clone();
    for part in parts.iter_mut().flatten() {
        part.refresh_and_read(fetch).await;
    }
    let pace = StallDetector::new(0);
    let memory = [&fetch.client.requests, &fetch.client.caller.cold_read, &fetch.client.fetch_reads];
    // The check outlasts each change, because a busy partition would otherwise postpone it again and again.
    let mut stalled = std::pin::pin!(pace.wait_for_stall(&memory));
    while !fetch.is_full && !is_ready(parts, bytes_min, fetch.cold_read.is_some()) && Instant::now() < due {
        let changed = tokio::select! {
            changed = fetch.state.wait_for_changes() => changed,
            downloaded = poll_fn(|context| poll_downloads(parts, context)) => downloaded,
            () = sleep_until(due) => return,
            () = fetch.client.fetch_interrupt.wait_until_set() => return,
            // Other requests are waiting for the memory that this request holds.
            () = &mut stalled, if memory.iter().any(|account| account.held() > 0) => return,
            () = stopping.wait_for_stop() => return,
            _ = access.changed() => return,
        };

        let known = parts.len();
        add_changed(&changed, parts);
        for (position, of_topic) in parts.iter_mut().enumerate() {
            for part in of_topic {
                // An added partition is always read, because its name may belong to another topic by now.
                if position >= known
                    || part.topic_partition().is_some_and(|id| changed.binary_search(&id).is_ok())
                {
                    part.refresh_and_read(fetch).await;
                }
            }
        }
    }
}

/// Returns the partitions whose download has ended, in order.
fn poll_downloads(
    parts: &mut [Vec<PartitionRead<'_>>],
    context: &mut Context<'_>,
) -> Poll<Vec<TopicPartition>> {
    let mut ended = Vec::new();
    for part in parts.iter_mut().flatten() {
        if part.download.take_if(|download| download.as_mut().poll(context).is_ready()).is_some() {
            ended.extend(part.topic_partition());
        }
    }
    ended.sort_unstable();
    if ended.is_empty() { Poll::Pending } else { Poll::Ready(ended) }
}

/// A response that holds memory does not wait for `bytes_min`.
fn is_ready(parts: &[Vec<PartitionRead<'_>>], bytes_min: usize, is_holding_memory: bool) -> bool {
    let has_enough = is_holding_memory
        || parts.iter().flatten().map(PartitionRead::available_bytes).sum::<usize>() >= bytes_min;
    parts.iter().flatten().any(PartitionRead::must_respond_now)
        || (has_enough && !parts.iter().flatten().any(PartitionRead::is_download_overdue))
}
