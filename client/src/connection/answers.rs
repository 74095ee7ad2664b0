//! Reads a broker's messages from a produce or consume stream.
//!
//! [`ReceiveBuffer`] buffers chunks of any size, and yields whole messages and the frames that follow them.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use quinn::{ReadError, WriteError};
use quire_protocol::advice::Advice;
use quire_protocol::stream::{Answer, Diverging, Failure, Opened, StreamError};
use quire_transport::{RecvStream, SendStream};

use crate::advice;
use crate::connection::Connection;
use crate::error::Error;

/// Chunks read from a stream at once; each is at most one datagram or one HTTP/2 frame.
const CHUNKS_PER_READ: usize = 32;

/// A receive stream and its unread bytes.
#[derive(Debug)]
pub(crate) struct ResponseStream {
    receive: RecvStream,
    /// Empty places for the next read. They are kept, because building and dropping them costs more than reading a small message.
    places: Vec<Bytes>,
    pub(crate) inbox: ReceiveBuffer,
}

impl ResponseStream {
    pub(crate) fn new(receive: RecvStream) -> ResponseStream {
        ResponseStream { receive, places: Vec::new(), inbox: ReceiveBuffer::default() }
    }

    /// Waits for more bytes; `false` at the stream's end. Cancel-safe.
    pub(crate) async fn fill(&mut self) -> Result<bool, ReadError> {
        self.fill_at_most(1).await
    }

    /// As [`ResponseStream::fill`], for a stream that carries frames: takes many pieces at once.
    pub(crate) async fn fill_with_frames(&mut self) -> Result<bool, ReadError> {
        self.fill_at_most(CHUNKS_PER_READ).await
    }

    async fn fill_at_most(&mut self, chunks: usize) -> Result<bool, ReadError> {
        self.places.resize_with(chunks, Bytes::new);
        let Some(count) = self.receive.read_chunks(&mut self.places).await? else { return Ok(false) };
        self.inbox.extend(self.places[..count].iter_mut().map(std::mem::take));
        Ok(true)
    }

    /// Asks the broker to stop sending.
    pub(crate) fn stop(&mut self) {
        self.receive.stop(quinn::VarInt::from_u32(0));
    }
}

/// A broker's rejection of a stream.
#[derive(Debug)]
pub(crate) enum Refused {
    Failure(Failure),
    /// Only for a consumer that resumes after a known record.
    Diverging(Diverging),
}

/// Opens a stream with this header, and waits until the broker accepts or rejects it.
///
/// # Errors
/// If the stream or its connection is lost.
pub(crate) async fn open(
    connection: &Connection,
    header: &[u8],
) -> Result<Result<(SendStream, ResponseStream, Opened), Refused>, Error> {
    let (mut send, receive) = connection.open().await?;
    let mut answers = ResponseStream::new(receive);
    match send.write_all(header).await {
        // A broker that rejects the stream may stop it first; its response has the reason.
        Ok(()) | Err(WriteError::Stopped(_)) => {}
        Err(error) => return Err(connection.stream_lost_error(error)),
    }
    loop {
        match answers.inbox.next_message().map_err(|error| connection.protocol_error(error))? {
            Some(Answer::Opened(opened)) => return Ok(Ok((send, answers, opened))),
            Some(Answer::Failure(failure)) => return Ok(Err(Refused::Failure(failure))),
            Some(Answer::Diverging(diverging)) => return Ok(Err(Refused::Diverging(diverging))),
            Some(_) => return Err(connection.protocol_error("it answered before it opened the stream")),
            None => {}
        }
        match answers.fill().await {
            Ok(true) => {}
            Ok(false) => return Err(connection.stream_lost_error("the broker ended the stream")),
            Err(error) => return Err(connection.stream_lost_error(error)),
        }
    }
}

pub(crate) fn failure_to_error(failure: Failure) -> Error {
    Error::broker(failure.code, failure.message)
}

/// Received bytes that were not read yet.
#[derive(Debug, Default)]
pub(crate) struct ReceiveBuffer {
    pieces: VecDeque<Bytes>,
    length: usize,
    /// The commands of the failure that follows.
    advice: Option<Box<Advice>>,
}

impl ReceiveBuffer {
    pub(crate) fn extend(&mut self, pieces: impl Iterator<Item = Bytes>) {
        for piece in pieces.filter(|piece| !piece.is_empty()) {
            self.length += piece.len();
            self.pieces.push_back(piece);
        }
    }

    /// Returns the next message, if it is complete.
    ///
    /// # Errors
    /// If the buffered bytes are not a valid message.
    pub(crate) fn next_message(&mut self) -> Result<Option<Answer>, StreamError> {
        let Some(tag) = self.pieces.front().and_then(|piece| piece.first()).copied() else { return Ok(None) };
        let body_len = Answer::body_len(tag)?;
        let mut head = [0; 1 + Answer::BODY_LEN_MAX];
        let Some(head) = head.get_mut(..1 + body_len).filter(|_| self.length > body_len) else {
            return Ok(None);
        };
        self.copy_to(head);
        let text_len = Answer::text_len(tag, &head[1..])?;
        if self.length < head.len() + text_len {
            return Ok(None);
        }
        self.skip(head.len());
        let mut text = vec![0; text_len];
        self.copy_to(&mut text);
        self.skip(text_len);
        match Answer::decode(tag, &head[1..], &text)? {
            Answer::Advice(_) if self.advice.is_some() => Err(StreamError::Field("advice")),
            Answer::Advice(advice) => {
                self.advice = Some(Box::new(advice));
                self.next_message()
            }
            Answer::Failure(failure) => {
                let message = advice::of_error(failure.code, failure.message, self.advice.as_deref());
                Ok(Some(Answer::Failure(Failure { message, ..failure })))
            }
            answer => Ok(Some(answer)),
        }
    }

    /// Moves up to `length` bytes to the end of `out`, and returns how many.
    pub(crate) fn take(&mut self, length: usize, out: &mut BytesMut) -> usize {
        let mut missing = length.min(self.length);
        let taken = missing;
        while missing > 0
            && let Some(piece) = self.pieces.front_mut()
        {
            let part = missing.min(piece.len());
            out.extend_from_slice(&piece[..part]);
            missing -= part;
            self.skip(part);
        }
        taken
    }

    /// Fills `out` without consuming. Enough bytes must be buffered.
    fn copy_to(&self, out: &mut [u8]) {
        let mut filled = 0;
        for piece in &self.pieces {
            let part = piece.len().min(out.len() - filled);
            out[filled..filled + part].copy_from_slice(&piece[..part]);
            filled += part;
        }
    }

    fn skip(&mut self, mut length: usize) {
        self.length -= length;
        while length > 0
            && let Some(piece) = self.pieces.front_mut()
        {
            let part = length.min(piece.len());
            piece.advance(part);
            length -= part;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quire_protocol::stream::Frames;
    use quire_protocol::{ErrorCode, Offset};

    fn frames_message(length: u32) -> Answer {
        Answer::Frames(Frames { length, high_watermark: Offset(9), log_start: Offset(1) })
    }

    fn failure_message() -> Answer {
        Answer::Failure(Failure {
            code: ErrorCode::DiskFull,
            log_start: Offset(0),
            high_watermark: Offset(0),
            message: "the disk is full".into(),
        })
    }

    proptest! {
        #[test]
        fn messages_come_out_whole_however_they_were_cut(cut in 1usize..40) {
            let mut bytes = Vec::new();
            frames_message(5).encode(&mut bytes);
            bytes.extend_from_slice(b"frame");
            Answer::Advice(Advice::default()).encode(&mut bytes);
            failure_message().encode(&mut bytes);

            let (mut inbox, mut answers, mut payload, mut missing) = (ReceiveBuffer::default(), vec![], BytesMut::new(), 0);
            for piece in bytes.chunks(cut) {
                inbox.extend(std::iter::once(Bytes::copy_from_slice(piece)));
                loop {
                    missing -= inbox.take(missing, &mut payload);
                    let next = if missing == 0 { inbox.next_message().expect("valid") } else { None };
                    let Some(answer) = next else { break };
                    if let Answer::Frames(frames) = &answer {
                        missing = frames.length as usize;
                    }
                    answers.push(answer);
                }
            }
            prop_assert_eq!(answers, vec![frames_message(5), failure_message()]);
            prop_assert_eq!(payload.as_ref(), b"frame");
            prop_assert_eq!(inbox.length, 0);
        }
    }

    #[test]
    fn invalid_tag_is_rejected_at_once() {
        let mut inbox = ReceiveBuffer::default();
        assert_eq!(inbox.next_message(), Ok(None));
        inbox.extend(std::iter::once(Bytes::from_static(&[200])));
        assert!(inbox.next_message().is_err());
    }
}
