//! Reads, completes and encodes the input on its own thread, because a read of standard input cannot be cancelled.
//!
//! The thread passes records on in chunks, because a message for each record would cost as much as parsing it. A chunk leaves when it is
//! full, and before each read that could block. So no record waits for later input.

use std::collections::VecDeque;
use std::io::{self, BufRead, Read};
use std::sync::{Arc, Mutex};

use quire_protocol::batch::Record;
use quire_protocol::limits;
use quire_protocol::sync::lock;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use quire_command::record_input::{InputError, InputRecord};

const CHUNK_RECORDS_MAX: usize = 512;
const CHUNK_BYTES_MAX: usize = 256 * 1024;

/// A record, or the error that ends the input.
pub(super) type Parsed = Result<InputRecord, InputError>;

/// The records that were read ahead.
pub(super) struct ReadAhead {
    receiver: mpsc::Receiver<Chunk>,
    /// No chunk here is empty.
    received: VecDeque<Chunk>,
}

struct Chunk {
    records: VecDeque<Parsed>,
    /// The records' share of the memory budget.
    _room: OwnedSemaphorePermit,
}

/// Collects the next chunk. Only the reading thread uses it, from its loop and from its reader.
struct ChunkSender {
    records: Vec<Parsed>,
    bytes: usize,
    sender: mpsc::Sender<Chunk>,
    room: Arc<Semaphore>,
    runtime: Handle,
    /// Whether the run takes no more records.
    is_closed: bool,
}

/// Sends the collected records before it refills its buffer.
struct SendingReader {
    inner: Box<dyn BufRead + Send>,
    buffered_bytes: usize,
    chunks: Arc<Mutex<ChunkSender>>,
}

impl ReadAhead {
    /// Starts the thread. `parse` turns the reader into records, and the thread ends after the first error.
    pub(super) fn start<I: Iterator<Item = Parsed>>(
        reader: Box<dyn BufRead + Send>,
        parse: impl FnOnce(Box<dyn BufRead + Send>) -> I + Send + 'static,
    ) -> ReadAhead {
        let (sender, receiver) = mpsc::channel(limits::INPUT_RECORDS_AHEAD / CHUNK_RECORDS_MAX);
        let chunks = Arc::new(Mutex::new(ChunkSender {
            records: Vec::new(),
            bytes: 0,
            sender,
            room: Arc::new(Semaphore::new(limits::INPUT_BYTES_AHEAD)),
            runtime: Handle::current(),
            is_closed: false,
        }));

        std::thread::spawn(move || {
            let reader = SendingReader { inner: reader, buffered_bytes: 0, chunks: Arc::clone(&chunks) };
            for parsed in parse(Box::new(reader)) {
                let has_failed = parsed.is_err();
                let mut chunks = lock(&chunks);
                chunks.push(parsed);
                if has_failed || chunks.is_closed {
                    break;
                }
            }
            lock(&chunks).send();
        });
        ReadAhead { receiver, received: VecDeque::new() }
    }

    /// Waits until [`ReadAhead::pop`] has a record, or the input has ended. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if self.received.is_empty() {
            self.peek_chunk().await;
        }
    }

    pub(super) fn pop(&mut self) -> Option<Parsed> {
        let chunk = self.received.front_mut()?;
        if chunk.records.len() > 1 {
            return chunk.records.pop_front();
        }
        self.received.pop_front()?.records.pop_front()
    }

    /// Returns the next record, or `None` at the end of the input. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Parsed> {
        self.wait().await;
        self.pop()
    }

    /// Waits for a further chunk, and shows its records without taking them. Cancel safe.
    pub(super) async fn peek_chunk(&mut self) -> Option<&VecDeque<Parsed>> {
        let chunk = self.receiver.recv().await?;
        self.received.push_back(chunk);
        self.received.back().map(|chunk| &chunk.records)
    }
}

impl ChunkSender {
    fn push(&mut self, parsed: Parsed) {
        self.bytes += parsed.as_ref().map_or(0, |input| record_size(&input.record));
        self.records.push(parsed);
        if self.records.len() == CHUNK_RECORDS_MAX || self.bytes >= CHUNK_BYTES_MAX {
            self.send();
        }
    }

    fn send(&mut self) {
        if self.records.is_empty() {
            return;
        }
        let next = Vec::with_capacity(self.records.len());
        let records = std::mem::replace(&mut self.records, next).into();
        let bytes = std::mem::take(&mut self.bytes).min(limits::INPUT_BYTES_AHEAD) as u32;

        let room = self.runtime.block_on(Arc::clone(&self.room).acquire_many_owned(bytes));
        let room = room.expect("the semaphore is never closed");
        self.is_closed = self.sender.blocking_send(Chunk { records, _room: room }).is_err();
    }
}

impl BufRead for SendingReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.buffered_bytes == 0 {
            lock(&self.chunks).send();
        }
        let buffered = self.inner.fill_buf()?;
        self.buffered_bytes = buffered.len();
        Ok(buffered)
    }

    fn consume(&mut self, bytes: usize) {
        self.buffered_bytes -= bytes;
        self.inner.consume(bytes);
    }
}

impl Read for SendingReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

pub(super) fn record_size(record: &Record) -> usize {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers =
        record.headers.iter().map(|header| size_of_val(header) + header.key.len() + length(&header.value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Cursor, Write};

    use super::*;
    use quire_command::record_input::{LineFormat, RecordInput};

    fn read_keyed_lines(input: impl Read + Send + 'static) -> ReadAhead {
        let format = LineFormat::Lines { key_separator: Some(":".into()) };
        ReadAhead::start(Box::new(BufReader::new(input)), |reader| {
            RecordInput::new("in".into(), format, reader)
        })
    }

    async fn next_line(records: &mut ReadAhead) -> Option<Result<u64, u64>> {
        Some(records.next().await?.map(|input| input.line).map_err(|error| error.line))
    }

    #[tokio::test]
    async fn record_does_not_wait_for_the_rest_of_the_next_line() {
        let (reader, mut writer) = io::pipe().expect("a pipe");
        let mut records = read_keyed_lines(reader);
        writer.write_all(b"a:1\n\nb:").expect("the pipe has room");
        assert_eq!(next_line(&mut records).await, Some(Ok(1)));

        drop(writer);
        assert_eq!(next_line(&mut records).await, Some(Ok(3)));
        assert_eq!(next_line(&mut records).await, None);
    }

    #[tokio::test]
    async fn chunks_keep_the_order_of_the_lines_and_end_with_the_first_error() {
        let mut records = read_keyed_lines(Cursor::new("k:v\n".repeat(5000) + "bad\nk:v\n"));
        for _ in 0..2 {
            assert_eq!(records.peek_chunk().await.map(VecDeque::len), Some(CHUNK_RECORDS_MAX));
        }
        for line in 1..=5000 {
            assert_eq!(next_line(&mut records).await, Some(Ok(line)));
        }
        assert_eq!(next_line(&mut records).await, Some(Err(5001)));
        assert_eq!(next_line(&mut records).await, None);
    }

    #[tokio::test]
    async fn taken_records_free_their_room() {
        let lines = limits::INPUT_BYTES_AHEAD / CHUNK_BYTES_MAX + 2;
        let mut records =
            read_keyed_lines(Cursor::new(format!("k:{}\n", "v".repeat(CHUNK_BYTES_MAX)).repeat(lines)));
        for line in 1..=lines as u64 {
            assert_eq!(next_line(&mut records).await, Some(Ok(line)));
        }
    }
}
