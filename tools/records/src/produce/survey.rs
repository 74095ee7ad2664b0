//! Reads a dump's keys before its first record is written.

use std::time::Duration;

use quire_command::failure::Failure;
use quire_command::input_kind::Invocation;
use quire_protocol::limits;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::dump_layout::DumpLayout;
use super::{BufferedRecord, ProduceArgs};
use crate::input_source::InputSource;
use crate::record_input::{InputError, LineFormat, RecordInput};

/// A pipe may never end, so its first records wait only this long. The load checks each later record before it writes it.
const PIPE_WAIT_MAX: Duration = Duration::from_secs(2);
const PIPE_RECORDS_MAX: usize = 100_000;

type Records = mpsc::Receiver<Result<BufferedRecord, InputError>>;

/// Reads the whole file, also before `--from-line`, so that a resumed load chooses as the first did. The load reports an invalid line.
pub(super) async fn of_file(args: &ProduceArgs) -> Result<DumpLayout, Failure> {
    let invocation = Invocation::from_words(args.file.as_deref(), std::env::args());
    let read = move || {
        let source = InputSource::open(&invocation)?;
        let records = RecordInput::new(source.name, LineFormat::Ndjson, source.reader);

        let mut layout = DumpLayout::new();
        for input in records.map_while(Result::ok).take_while(|input| input.is_dumped) {
            layout.add(&input);
        }
        Ok(layout)
    };
    tokio::task::spawn_blocking(read).await.expect("reading a file does not panic")
}

/// Reads the start of a pipe. `records` then has all its records again.
pub(super) async fn of_pipe(records: &mut Records) -> DumpLayout {
    let (mut layout, mut held) = (DumpLayout::new(), Vec::new());
    let mut next = records.recv().await;
    let deadline = Instant::now() + PIPE_WAIT_MAX;
    while let Some(read) = next {
        let is_dumped = read.as_ref().is_ok_and(|read| read.input.is_dumped);
        if let Ok(read) = &read {
            layout.add(&read.input);
        }
        held.push(read);
        if !is_dumped || held.len() == PIPE_RECORDS_MAX {
            break;
        }
        next = timeout_at(deadline, records.recv()).await.ok().flatten();
    }

    let (sender, receiver) = mpsc::channel(limits::INPUT_RECORDS_AHEAD);
    let mut rest = std::mem::replace(records, receiver);
    tokio::spawn(async move {
        for read in held {
            sender.send(read).await.ok()?;
        }
        while let Some(read) = rest.recv().await {
            sender.send(read).await.ok()?;
        }
        Some(())
    });
    layout
}
