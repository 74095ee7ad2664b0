//! ShareFetch: applies the request's acknowledgements, and acquires records while they commit.

use std::time::Duration;

use quire_base::budget::StallDetector;
use quire_handlers::share::{FetchLimits, ShareError, ShareSession};
use quire_protocol::limits;
use tokio::time::{Instant, sleep_until};

use super::acknowledge::PendingAcknowledgements;
use super::codec::{FetchOptions, SessionRequest, SessionResponse};
use super::session::{CLOSING_EPOCH, OPENING_EPOCH, OpenSession, SessionKey, session_failure};
use crate::client::Client;
use crate::errors::{self, Failure};
use crate::throttle::{fetch_throttle_time_ms, hold_fetch};

/// The delay of a response that has only errors and names no other leader, because clients repeat the fetch without a pause.
const ERROR_DELAY: Duration = Duration::from_millis(100);

pub(crate) async fn respond<'a>(
    client: &'a Client,
    client_id: &str,
    request: SessionRequest,
    options: FetchOptions,
) -> Result<SessionResponse<'a>, Failure> {
    let key = SessionKey::authorize(&client.caller, &request)?;
    let invalid = |why: &str| Failure::new(errors::INVALID_REQUEST, why);
    if request.is_renewal
        && [options.max_wait_ms, options.min_bytes, options.max_bytes, options.max_records] != [0; 4]
    {
        return Err(invalid("a fetch that renews locks must set its wait and its limits to 0"));
    }
    let open = match request.epoch {
        OPENING_EPOCH if request.partitions.values().any(|batches| !batches.is_empty()) => {
            return Err(invalid("the request that opens a share session cannot acknowledge records"));
        }
        OPENING_EPOCH => client.share_sessions.open(&client.caller, &key)?,
        epoch => client.share_sessions.resume(&key, epoch)?,
    };
    let mut session = open.lock().await;
    let mut response = SessionResponse::new(session.lock_duration(&client.caller));
    let pending = PendingAcknowledgements::apply(client, &mut session, &request);
    if request.epoch != CLOSING_EPOCH {
        // After this error, clients open a new session.
        update_partitions(&mut session, &request, &options, &mut response)
            .inspect_err(|_| drop(client.share_sessions.close(&key)))?;
        if !request.is_renewal && !report_stale_leaders(client, &session, &mut response) {
            acquire(client, client_id, (&open, &mut session), options, &mut response).await;
        }
    }
    // A closed session releases its other records without waiting for the commit.
    drop(session);
    drop(open);
    pending.wait_for_commits(&mut response).await;
    Ok(response)
}

/// As in Kafka, the response lists each added partition, also without records.
fn update_partitions(
    session: &mut ShareSession,
    request: &SessionRequest,
    options: &FetchOptions,
    response: &mut SessionResponse<'_>,
) -> Result<(), Failure> {
    let is_opening = request.epoch == OPENING_EPOCH;
    match is_opening {
        true => session.detach_all(),
        false => options.forgotten.iter().for_each(|id| session.detach(*id)),
    }
    let attached = Vec::from_iter(session.partitions());
    for id in request.partitions.keys().filter(|id| attached.binary_search(id).is_err()) {
        // A request can acknowledge the last records of a partition that it forgets.
        if is_opening || !options.forgotten.contains(id) {
            session.attach(*id).map_err(session_failure)?;
            response.partitions.entry(*id).or_default();
        }
    }
    Ok(())
}

/// Returns whether the broker is isolated, and may have lost one of the session's partitions.
fn report_stale_leaders(client: &Client, session: &ShareSession, response: &mut SessionResponse<'_>) -> bool {
    if !client.is_isolated() {
        return false;
    }
    for id in session.partitions() {
        if let Err(error) = client.check_leader_known(id) {
            response.partitions.entry(id).or_default().fetch_failure =
                Some(Failure::of_share_fetch(ShareError::Partition(error)));
        }
    }
    response.partitions.values().any(|partition| partition.fetch_failure.is_some())
}

/// Acquires records within the client's quota. A throttled fetch acquires none, so other members can have them.
async fn acquire<'a>(
    client: &'a Client,
    client_id: &str,
    (open, session): (&OpenSession, &mut ShareSession),
    mut options: FetchOptions,
    response: &mut SessionResponse<'a>,
) {
    let started_at = Instant::now();
    let mut state = client.fetch_state.lock().await;
    let mut throttle = state.take_throttle(&client.caller, client_id);
    // Boxed, to keep the future of a fetch without a quota small.
    if throttle.limit().is_none()
        || Box::pin(hold_fetch(client, &mut throttle, &mut options.max_wait_ms)).await
    {
        let due = Instant::now()
            + Duration::from_millis(options.max_wait_ms.max(0) as u64).min(limits::MESSAGE_TIME_MAX);
        // A response holds at most a second's quota, so that throttle times stay short.
        let bytes_max = (options.max_bytes.max(0) as u64).min(throttle.limit().unwrap_or(u64::MAX)) as usize;
        let wanted = FetchLimits {
            records_max: if bytes_max == 0 { 0 } else { options.max_records.max(0) as usize },
            bytes_max: bytes_max.min(limits::KAFKA_FETCH_BYTES_MAX),
            is_exact: options.is_exact,
            started_at,
        };
        let fetched = session.fetch(&client.caller, wanted, wait_until_due(client, open, due)).await;
        client.caller.context.metrics.consume_bytes.increment(fetched.bytes as u64);
        throttle.charge(fetched.bytes);
        response.memory = fetched.memory;
        let mut needs_delay = fetched.bytes == 0 && !fetched.partitions.is_empty();
        for partition in fetched.partitions {
            let result = response.partitions.entry(partition.id).or_default();
            (result.batches, result.acquired) = (partition.batches, partition.acquired);
            result.fetch_failure = partition.error.map(Failure::of_share_fetch);
            needs_delay &= result.other_leader(client, partition.id).is_none();
        }
        if needs_delay {
            wait_until_due(client, open, due.min(Instant::now() + ERROR_DELAY)).await;
        } else if bytes_max == 0 {
            // Unlike Fetch, it gets no first batch beyond a limit of 0. Its client would spin without the wait.
            wait_until_due(client, open, due).await;
        }
    }
    response.throttle_time_ms = fetch_throttle_time_ms(throttle.delay());
    state.throttle = Some(throttle);
}

/// Returns early if another request waits for the connection, the session, or the memory that this request holds.
async fn wait_until_due(client: &Client, open: &OpenSession, due: Instant) {
    let pace = StallDetector::new(0);
    let memory = [&client.requests];
    tokio::select! {
        () = sleep_until(due) => {}
        () = client.fetch_interrupt.wait_until_set() => {}
        () = open.interrupt.wait_until_set() => {}
        () = pace.wait_for_stall(&memory), if memory[0].held() > 0 => {}
    }
}
