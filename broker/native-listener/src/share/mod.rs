//! The stream of one share session. Its requests are pipelined, so a member acknowledges records while its fetch waits.
//!
//! ```text
//! requests ─► SessionStream ── fetched records ──────────────► responses
//!                   └─ applied acknowledgements ─► commits ─►
//! ```

mod acknowledge;
mod fetch;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{OptionFuture, join};
use futures_util::stream::{self, BoxStream, StreamExt};
use quire_base::budget::Account;
use quire_handlers::share::{self, FetchLimits, Fetched, ShareSession};
use quire_handlers::throttle::Throttle;
use quire_protocol::quota::QuotaKind;
use quire_protocol::rpc::control::{self, OpenShareSessionRequest, ShareSessionRequest, request, response};
use quire_shard::error::RequestError;
use quire_transport::{RecvStream, SendStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep_until};

use super::control::decode_partitions;
use super::message::{StreamEnd, write_or_evict};
use super::rpc::{self, MessageMemory};
use super::session::Session;
use acknowledge::AppliedAcknowledgements;
use fetch::KeptBatches;

/// The longest wait of a fetch. It is below the age at which a fetch may acquire no more records.
const FETCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// The stream reads no further request while this many wait for their commits.
const PENDING_COMMITS_MAX: usize = 32;
/// Counting a session's lag visits all its partitions, so it is done at most this often.
const LAG_INTERVAL: Duration = Duration::from_millis(250);

/// A request, with the memory that it holds until it is applied.
type NextRequest<'a> = Result<(ShareSessionRequest, Option<MessageMemory<'a>>), StreamEnd>;

struct SessionStream<'a> {
    session: &'a Session,
    share: ShareSession,
    requests: BoxStream<'a, NextRequest<'a>>,
    responses: &'a Responses<'a>,
    commits: mpsc::Sender<AppliedAcknowledgements>,
    throttle: Throttle,
    kept: KeptBatches,
    fetch: Option<WaitingFetch>,
    lag_due: Instant,
}

#[derive(Clone, Copy)]
struct WaitingFetch {
    records_max: usize,
    started_at: Instant,
    due: Instant,
}

/// The stream's sending half, which fetches and commits share.
struct Responses<'a>(Mutex<&'a mut SendStream>);

/// Serves the session until its stream ends, or its member's machine has been silent for the session timeout.
pub(super) async fn serve(
    session: &Session,
    open: OpenShareSessionRequest,
    send: &mut SendStream,
    recv: &mut RecvStream,
) {
    session.connection.fit_send_window();
    let opened = share::open_session(&session.caller, &open.group, &open.member);
    let wanted = Duration::from_millis(open.session_timeout_ms.into());
    let timeout = (!wanted.is_zero()).then(|| share::session_timeout(&session.caller, &open.group, wanted));
    drop(open);
    rpc::count_request(session, "open_share_session", opened.as_ref().err());

    let responses = Responses(Mutex::new(send));
    let end = match opened {
        Ok(share) => {
            let (commits, pending) = mpsc::channel(PENDING_COMMITS_MAX);
            let stream = SessionStream {
                session,
                share,
                requests: receive_requests(session, recv),
                responses: &responses,
                commits,
                throttle: session.create_throttle(QuotaKind::ConsumeBytes),
                kept: KeptBatches::default(),
                fetch: None,
                lag_due: Instant::now(),
            };
            // The results of applied acknowledgements are still sent after the session has ended.
            tokio::select! {
                (end, _) = join(stream.run(), report_commits(session, pending, &responses)) => end,
                // A response may be half written, so no error can follow it.
                Some(()) = OptionFuture::from(timeout.map(|time| session.connection.wait_for_silence(time))) => Err(StreamEnd::Gone),
            }
        }
        Err(error) => Err(error.into()),
    };

    if let Err(StreamEnd::Rejected(error)) = end {
        let _ = responses.write(response::Body::Error(error.into()), Vec::new(), None).await;
    }
}

impl<'a> SessionStream<'a> {
    async fn run(mut self) -> Result<(), StreamEnd> {
        let settings = fetch::encode_settings(&self.session.caller, self.share.group());
        self.responses.write(response::Body::OpenShareSession(settings), Vec::new(), None).await?;

        let mut stopping = self.session.caller.context.stopping.clone();
        loop {
            check_access(self.session, &self.share).await?;
            let next = match self.fetch {
                Some(fetch) => self.continue_fetch(fetch).await?,
                None => tokio::select! {
                    next = self.requests.next() => next,
                    () = stopping.wait_for_stop() => None,
                },
            };
            if let Some(next) = next {
                let (request, _memory) = next?;
                check_access(self.session, &self.share).await?;
                self.apply(request).await?;
            }
        }
    }

    async fn apply(&mut self, request: ShareSessionRequest) -> Result<(), StreamEnd> {
        if !request.acknowledgements.is_empty() {
            let mut applied =
                acknowledge::apply(&self.session.caller, &mut self.share, &request.acknowledgements)?;
            applied.lag = self.take_lag();
            self.commits.send(applied).await.map_err(|_| StreamEnd::Gone)?;
        }

        if request.has_partitions {
            if self.fetch.is_some() {
                self.finish_fetch(Fetched::default()).await?;
            }
            self.replace_partitions(&request.partitions)?;
        }

        if request.records_max > 0 {
            if self.fetch.is_some() {
                return Err(RequestError::invalid("a share session has one fetch at a time").into());
            }
            let started_at = Instant::now();
            let due = started_at + Duration::from_millis(request.wait_ms.into()).min(FETCH_WAIT_MAX);
            self.fetch = Some(WaitingFetch { records_max: request.records_max as usize, started_at, due });
        }
        Ok(())
    }

    fn replace_partitions(&mut self, partitions: &[control::TopicPartitions]) -> Result<(), RequestError> {
        let wanted = decode_partitions(partitions)?;
        let removed: Vec<_> = self.share.partitions().filter(|id| !wanted.contains(id)).collect();
        removed.into_iter().for_each(|id| self.share.detach(id));
        self.kept.clear();
        wanted.iter().try_for_each(|id| self.share.attach(*id))?;
        self.share.open_partitions(&self.session.caller);
        Ok(())
    }

    fn take_lag(&mut self) -> Option<u64> {
        let now = Instant::now();
        if now < self.lag_due {
            return None;
        }
        self.lag_due = now + LAG_INTERVAL;
        Some(self.share.lag())
    }

    /// Waits for records until the fetch is due or the next request arrives, and returns that request.
    async fn continue_fetch(&mut self, fetch: WaitingFetch) -> Result<Option<NextRequest<'a>>, StreamEnd> {
        let caller = &self.session.caller;
        if let Some(errors) = fetch::cut_off_errors(caller, &self.share) {
            return self.finish_fetch(errors).await.map(|()| None);
        }

        let mut next = None;
        let interrupted = async {
            tokio::select! {
                biased;
                request = self.requests.next() => next = request,
                () = sleep_until(fetch.due) => {}
            }
        };
        // A fetch acquires nothing while its client is beyond its quota, so that other members can have the records.
        let fetched = if self.throttle.limit().is_some() && !self.throttle.delay().is_zero() {
            tokio::select! {
                () = self.throttle.wait() => {}
                () = interrupted => {}
            }
            Fetched::default()
        } else {
            // A response holds at most a second's quota.
            let bytes_max = self.throttle.limit().map_or(usize::MAX, |limit| limit.max(1) as usize);
            let WaitingFetch { records_max, started_at, due } = fetch;
            let limits = FetchLimits { records_max, bytes_max, is_exact: true, started_at };
            // A timer takes a millisecond even if it is due.
            let until = async {
                if Instant::now() < due {
                    interrupted.await
                }
            };
            self.share.fetch(caller, limits, until).await
        };

        if !fetched.partitions.is_empty() || Instant::now() >= fetch.due {
            self.finish_fetch(fetched).await?;
        }
        Ok(next)
    }

    async fn finish_fetch(&mut self, fetched: Fetched<'_>) -> Result<(), StreamEnd> {
        self.fetch = None;
        let caller = &self.session.caller;
        let Fetched { partitions, memory, awaits_acknowledgement, .. } = fetched;
        let (response, batches) =
            fetch::encode_response(caller, self.share.group(), partitions, &mut self.kept);

        let response =
            control::ShareFetchResponse { awaits_acknowledgement, lag: self.take_lag(), ..response };
        let bytes = batches.iter().map(Bytes::len).sum();
        caller.context.metrics.consume_bytes.increment(bytes as u64);
        self.throttle.charge(bytes);
        let account = memory.is_some().then_some(&caller.cold_read);
        self.responses.write(response::Body::ShareFetch(response), batches, account).await
    }
}

impl Responses<'_> {
    /// Writes a response, and then its batches. `memory` is the account that holds the batches' memory.
    async fn write(
        &self,
        body: response::Body,
        batches: Vec<Bytes>,
        memory: Option<&Account>,
    ) -> Result<(), StreamEnd> {
        let mut head = rpc::encode(&control::Response { body: Some(body) });
        let mut chunks = Vec::new();
        for batch in batches {
            // Small batches are copied together, because each chunk is a write of its own.
            if batch.len() <= quire_transport::COPIED_BYTES_MAX {
                head.extend_from_slice(&batch);
                continue;
            }
            chunks.push(Bytes::from(std::mem::take(&mut head)));
            chunks.extend(quire_transport::pieces(batch));
        }
        chunks.push(head.into());
        chunks.retain(|chunk| !chunk.is_empty());
        write_or_evict(*self.0.lock().await, &mut chunks, memory.as_slice()).await
    }
}

async fn check_access(session: &Session, share: &ShareSession) -> Result<(), RequestError> {
    if session.caller.context.stopping.is_requested() {
        return Err(RequestError::shutting_down());
    }
    session.check_login().await?;
    share::check_group(&session.caller, share.group())
}

/// Returns the client's requests. The stream never ends: its last item is an error. A member may be silent for any time between requests.
fn receive_requests<'a>(session: &'a Session, recv: &'a mut RecvStream) -> BoxStream<'a, NextRequest<'a>> {
    let read = async move |recv: &mut RecvStream| {
        let mut length = [0; 4];
        recv.read_exact(&mut length).await.map_err(|_| StreamEnd::Gone)?;
        let (request, memory) =
            rpc::read_request_body(session, recv, u32::from_le_bytes(length) as usize).await?;
        match request.body {
            Some(request::Body::ShareSession(request)) => Ok((request, memory)),
            _ => Err(RequestError::invalid("the stream of a share session takes no other requests").into()),
        }
    };
    stream::unfold(recv, move |recv| async move { Some((read(recv).await, recv)) }).boxed()
}

async fn report_commits(
    session: &Session,
    mut pending: mpsc::Receiver<AppliedAcknowledgements>,
    responses: &Responses<'_>,
) -> Result<(), StreamEnd> {
    while let Some(applied) = pending.recv().await {
        let response = applied.wait_for_commits(&session.caller).await;
        responses.write(response::Body::ShareAcknowledge(response), Vec::new(), None).await?;
    }
    Ok(())
}
