//! `quire consume --share-group`: consumes as a member of a share group.

use std::pin::pin;
use std::time::Duration;

use quire_client::{Attempt, Client, HandlerError, PoolError};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};
use quire_command::signals::StopSignals;
use tokio::sync::{mpsc, oneshot};

use super::losses::EarlierLosses;
use super::{ConsumeArgs, OutputFormat, ReadRange, RecordSelection, RecordWriter, StopReason, note_stop};
use crate::stdout_buffer::StdoutBuffer;

/// The most records that are written at once, and so the most that wait while standard output is blocked.
const RECORDS_PER_WRITE: usize = 64;

/// A record, and the sender that accepts it. Dropping the sender gives the record back to the group.
type PendingRecord = (Attempt, oneshot::Sender<()>);

/// Consumes until stopped or `--count` is reached, and accepts the records that are written to standard output.
pub(super) async fn consume(
    client: &Client,
    args: &ConsumeArgs,
    range: &ReadRange,
    selection: &RecordSelection,
    group: &str,
) -> Result<Exit, Failure> {
    let topic = client.admin().describe_topic_metadata(&args.topic).await;
    topic.map_err(|error| connect::topic_failure(&args.topic, error))?;

    let losses = EarlierLosses::fetch(client, group, &args.topic).await;
    let (sender, records) = mpsc::channel(RECORDS_PER_WRITE);
    let handler = async move |record: Attempt| {
        let (accept, accepted) = oneshot::channel();
        let _ = sender.send((record, accept)).await;
        accepted.await.map_err(|_| HandlerError::not_started())
    };
    let workers = args.count.map_or(RECORDS_PER_WRITE, |count| count.min(RECORDS_PER_WRITE as u64) as usize);
    // Handle signals before joining, so that the member always leaves the group.
    let mut stop = StopSignals::listen_with_hangup()?;
    let member =
        client.share_group(group).topics([&args.topic]).workers(workers).client_name("quire consume");
    // A reader that pauses, such as a pager, fails no record.
    let member = member.attempt_timeout(Duration::MAX).build(handler).map_err(member_failure)?;
    let handle = member.handle();

    let form = OutputFormat::new(args.format.as_ref(), args.json, args.parse_json);
    let mut writer = RecordWriter::with_output(form, StdoutBuffer::default());
    let mut running = pin!(member.run_until(std::future::pending::<()>()));
    let ending = tokio::select! {
        ending = write_records(records, &mut writer, args, selection, &mut stop) => ending,
        Err(error) = &mut running => return Err(member_failure(error)),
    };

    handle.stop();
    stop.exit_on_ctrl_c_after(super::group::LEAVE_TIMEOUT);
    let ended = running.await;
    let written = counted(writer.records - writer.out.pending_records(), "record");
    let loss = losses.check(false).await;
    let ending = match (ending, &loss) {
        (Err(Failure::OutputClosed), Some(loss)) => return Err(loss.clone()),
        (ending, _) => ending?,
    };
    note_stop(client, &written, ending, args, range).await;
    match ended {
        Err(error @ PoolError::Leave(_)) if handle.stats().lost_records == 0 => {
            output::note(&error.to_string())
        }
        ended => drop(ended.map_err(member_failure)?),
    }
    let exit = match (ending, handle.stats().lost_records) {
        (StopReason::Interrupted, _) => Exit::Interrupted,
        (_, 0) => Exit::Done,
        (_, lost) => {
            output::note(&format!(
                "the member lost the locks of {}, which the group delivers again",
                counted(lost, "record")
            ));
            Exit::Failed
        }
    };
    loss.map_or(Ok(selection.exit_code(exit)), Err)
}

async fn write_records(
    mut records: mpsc::Receiver<PendingRecord>,
    writer: &mut RecordWriter<StdoutBuffer>,
    args: &ConsumeArgs,
    selection: &RecordSelection,
    stop: &mut StopSignals,
) -> Result<StopReason, Failure> {
    let mut received = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = stop.stop() => return Ok(StopReason::Interrupted),
            () = output::stdout_closed() => return Err(Failure::OutputClosed),
            // The channel closes only when the member has failed, and the caller reports that.
            1.. = records.recv_many(&mut received, RECORDS_PER_WRITE) => {}
        }

        let mut written = Vec::new();
        for (record, accept) in received.drain(..) {
            if args.count == Some(writer.records) {
                break;
            }
            let selected = selection.select(&record).await;
            if selection.was_registry_unavailable() {
                return Err(Failure::failed("the schema registry is unavailable")
                    .hint("the group delivers this record again"));
            }
            if let Some(decoded) = selected {
                writer.write(&record, &decoded)?;
                writer.out.end_record();
            }
            written.push((writer.records, accept));
        }

        // An interrupted write may have passed some of the records on.
        let drained = writer.out.drain(stop).await;
        let passed_on = writer.records - writer.out.pending_records();
        written
            .into_iter()
            .filter(|(count, _)| *count <= passed_on)
            .for_each(|(_, accept)| _ = accept.send(()));
        if !drained? {
            return Ok(StopReason::Interrupted);
        }
        if args.count == Some(writer.records) {
            return Ok(StopReason::Count);
        }
    }
}

fn member_failure(error: PoolError) -> Failure {
    match error {
        PoolError::Consume(error) => error.into(),
        other => Failure::failed(other.to_string()).hint(other.advice()),
    }
}
