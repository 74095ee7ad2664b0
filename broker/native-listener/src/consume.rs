//! One consume stream: receives credit, and sends frames as far as credit, quota and the readable end allow.
//!
//! Large reads are sent as slices of the log's memory maps. A waiting consumer is one small future: it sleeps
//! until the partition changes, credit arrives, or either side closes.

use std::pin::pin;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use quire_base::budget::Account;
use quire_handlers::caller::Caller;
use quire_handlers::fetch::{self, Reader};
use quire_handlers::reading::{Read, without_copied_flags};
use quire_handlers::throttle::Throttle;
use quire_protocol::frame::FrameSeed;
use quire_protocol::quota::QuotaKind;
use quire_protocol::stream::{Answer, ConsumeHeader, Frames, Opened};
use quire_protocol::transaction::AbortedTransaction;
use quire_protocol::{ErrorCode, Offset, limits};
use quire_shard::error::RequestError;
use quire_transport::{PollOnWake, RecvStream, SendStream};

use super::message::{StreamEnd, write_or_evict};
use super::session::Session;

/// One read takes at most this fraction of a second's quota, so that the streams of a quota take short turns.
const READS_PER_SECOND: u64 = 10;

/// Serves a stream to its end. The client receives an error instead of further frames.
pub(super) async fn serve(
    session: &Session,
    header: ConsumeHeader,
    send: &mut SendStream,
    recv: &mut RecvStream,
) -> Result<(), RequestError> {
    let caller = &session.caller;

    let served = match fetch::open(caller, header.partition, header.start, header.isolation).await? {
        Ok(reader) => {
            let mut credit = Credit::default();
            credit.grant(header.credit)?;
            let throttle = session.create_throttle(QuotaKind::ConsumeBytes);
            ConsumeStream {
                sent_range: reader.readable_range(),
                reader,
                credit,
                grants: PollOnWake::new(receive_grants(send, recv)),
                throttle,
                seed: FrameSeed::new(header.partition),
                send,
                caller,
            }
            .run()
            .await
        }
        Err(diverging) => write_response(send, [Answer::Diverging(diverging)], Vec::new(), None).await,
    };
    match served {
        Ok(()) | Err(StreamEnd::Gone) => Ok(()),
        Err(StreamEnd::Rejected(error)) => Err(error),
    }
}

/// Flow control: the bytes a consumer still accepts. The client grants them; one frame may overdraw them.
#[derive(Debug, Default)]
struct Credit {
    bytes: i64,
}

impl Credit {
    /// Returns how many bytes may be read for the consumer now.
    fn available(&self) -> usize {
        usize::try_from(self.bytes).unwrap_or(0)
    }

    fn grant(&mut self, bytes: u64) -> Result<(), RequestError> {
        let granted = i64::try_from(bytes).ok().and_then(|bytes| self.bytes.checked_add(bytes));
        let limit = limits::CONSUME_CREDIT_BYTES_MAX;
        self.bytes = granted.filter(|sum| *sum <= limit as i64).ok_or_else(|| {
            let message = format!("a consume stream may hold credit for at most {limit} bytes");
            RequestError::new(ErrorCode::InvalidRequest, message)
        })?;
        Ok(())
    }

    fn spend(&mut self, bytes: usize) {
        self.bytes -= bytes as i64;
    }
}

/// Returns the client's grants of credit. They end when it closes either half, because it is then gone or about to be.
fn receive_grants<'a>(send: &SendStream, recv: &'a mut RecvStream) -> BoxStream<'a, u64> {
    let grants = stream::unfold(recv, |recv| async {
        let mut grant = [0; size_of::<u64>()];
        recv.read_exact(&mut grant).await.ok()?;
        Some((u64::from_le_bytes(grant), recv))
    });
    grants.take_until(send.stopped_alone()).boxed()
}

struct ConsumeStream<'a> {
    reader: Reader<'a>,
    credit: Credit,
    grants: PollOnWake<BoxStream<'a, u64>>,
    throttle: Throttle,
    seed: FrameSeed,
    /// Log start and readable end, as last sent.
    sent_range: (Offset, Offset),
    send: &'a mut SendStream,
    caller: &'a Caller,
}

impl<'a> ConsumeStream<'a> {
    async fn run(&mut self) -> Result<(), StreamEnd> {
        self.open().await?;
        loop {
            let read = match self.throttle.limit() {
                None => self.reader.next(self.credit.available()).await?,
                // Boxed, to keep the future of a stream without a quota small.
                Some(_) => Box::pin(self.read_within_quota()).await?,
            };
            if let Some(Read { slice, aborted, memory }) = read {
                let length = slice.bytes;
                let frames = without_copied_flags(slice, self.seed);
                self.credit.spend(length);
                self.send_frames(aborted.sorted(), frames, length, memory.is_some()).await?;
                // A consumer that always finds frames never waits, and must still yield to other tasks.
                tokio::task::coop::consume_budget().await;
                continue;
            }
            let range @ (_, end) = self.reader.readable_range();
            if self.reader.position() >= end && self.sent_range != range {
                self.send_frames(Vec::new(), Vec::new(), 0, false).await?;
            }
            tokio::select! {
                // A change needs no look at the transport, and the next wait takes the credit that has arrived.
                biased;
                changed = self.reader.wait_for_change() => changed?,
                grant = self.grants.next() => self.credit.grant(grant.ok_or(StreamEnd::Gone)?)?,
            }
        }
    }

    /// Like [`Reader::next`], but waits for the quota if there are frames and credit.
    async fn read_within_quota(&mut self) -> Result<Option<Read<'a>>, StreamEnd> {
        // A read of no bytes only checks that the partition is still served.
        self.reader.next(0).await?;
        if self.credit.available() == 0 || self.reader.position() >= self.reader.readable_range().1 {
            return Ok(None);
        }
        {
            let mut turn = pin!(self.throttle.wait_for_turn(0));
            loop {
                tokio::select! {
                    biased;
                    () = &mut turn => break,
                    changed = self.reader.wait_for_change() => changed?,
                    grant = self.grants.next() => self.credit.grant(grant.ok_or(StreamEnd::Gone)?)?,
                }
                self.reader.next(0).await?;
            }
        }
        let share = self.throttle.limit().map_or(u64::MAX, |limit| limit.div_ceil(READS_PER_SECOND));
        let read = self.reader.next(share.min(self.credit.available() as u64) as usize).await?;
        self.throttle.charge(read.as_ref().map_or(0, |read| read.slice.bytes));
        Ok(read)
    }

    async fn open(&mut self) -> Result<(), StreamEnd> {
        let (log_start, high_watermark) = self.sent_range;
        let opened = Opened {
            leader_epoch: self.reader.leader_epoch(),
            window: 0,
            batch_bytes_max: 0,
            next_offset: self.reader.position(),
            log_start,
            high_watermark,
        };
        write_response(self.send, [Answer::Opened(opened)], Vec::new(), None).await
    }

    /// Sends frames totalling `length` bytes, possibly none, with their aborted transactions and the current readable range.
    async fn send_frames(
        &mut self,
        aborted: Vec<AbortedTransaction>,
        frames: Vec<Bytes>,
        length: usize,
        is_cold: bool,
    ) -> Result<(), StreamEnd> {
        self.sent_range = self.reader.readable_range();
        let (log_start, high_watermark) = self.sent_range;
        let answer = Answer::Frames(Frames { length: length as u32, high_watermark, log_start });
        let answers = aborted.into_iter().map(Answer::Aborted).chain([answer]);
        write_response(self.send, answers, frames, is_cold.then_some(&self.caller.cold_read)).await
    }
}

/// Writes messages and then frames. Resets the stream if the client granted credit but does not read in
/// time. `memory` is the account that holds the frames' memory.
async fn write_response(
    send: &mut SendStream,
    answers: impl IntoIterator<Item = Answer>,
    frames: Vec<Bytes>,
    memory: Option<&Account>,
) -> Result<(), StreamEnd> {
    let frame_bytes: usize = frames.iter().map(Bytes::len).sum();
    let is_copied = frame_bytes <= quire_transport::COPIED_BYTES_MAX;
    let mut head = Vec::with_capacity(64 + if is_copied { frame_bytes } else { 0 });
    answers.into_iter().for_each(|answer| answer.encode(&mut head));
    if is_copied {
        frames.iter().for_each(|bytes| head.extend_from_slice(bytes));
        return write_or_evict(send, &mut [head.into()], memory.as_slice()).await;
    }

    let mut chunks = vec![head.into()];
    chunks.extend(frames.into_iter().flat_map(quire_transport::pieces));
    write_or_evict(send, &mut chunks, memory.as_slice()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credit_is_overdrawn_by_one_frame_and_paid_back() {
        let mut credit = Credit::default();
        credit.grant(100).expect("below the limit");
        credit.spend(150);
        assert_eq!(credit.available(), 0);
        credit.grant(60).expect("below the limit");
        assert_eq!(credit.available(), 10);
    }

    #[test]
    fn credit_beyond_the_limit_is_rejected() {
        let mut credit = Credit::default();
        credit.grant(limits::CONSUME_CREDIT_BYTES_MAX).expect("at the limit");
        assert_eq!(credit.grant(1).map_err(|error| error.code), Err(ErrorCode::InvalidRequest));
        assert!(Credit::default().grant(u64::MAX).is_err());
    }
}
