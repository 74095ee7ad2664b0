//! Reads a dump's keys before its first record is written.

use std::time::Duration;

use quire_command::failure::Failure;
use quire_command::input_kind::Invocation;
use tokio::time::{Instant, timeout_at};

use super::ProduceArgs;
use super::dump_layout::DumpLayout;
use super::read_ahead::ReadAhead;
use quire_command::input_source::InputSource;
use quire_command::record_input::{LineFormat, RecordInput};

/// A pipe may never end, so its first records wait only this long. The load checks each later record before it writes it.
const PIPE_WAIT_MAX: Duration = Duration::from_secs(2);
const PIPE_RECORDS_MAX: usize = 100_000;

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

/// Reads the start of a pipe. `records` keeps all its records.
pub(super) async fn of_pipe(records: &mut ReadAhead) -> DumpLayout {
    let mut layout = DumpLayout::new();
    let mut count = 0;
    let mut next = records.peek_chunk().await;
    let deadline = Instant::now() + PIPE_WAIT_MAX;
    while let Some(chunk) = next {
        for parsed in chunk {
            let Ok(input) = parsed else { return layout };
            layout.add(input);
            count += 1;
            if !input.is_dumped || count == PIPE_RECORDS_MAX {
                return layout;
            }
        }
        next = timeout_at(deadline, records.peek_chunk()).await.ok().flatten();
    }
    layout
}
