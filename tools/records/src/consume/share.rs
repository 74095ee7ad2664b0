//! `quire consume --share-group`: consumes as a member of a share group.

use std::pin::pin;

use quire_client::{Attempt, Client, PoolError};
use quire_command::connect;
use quire_command::failure::{Exit, Failure};
use quire_command::output::{self, counted};
use quire_command::signals::StopSignals;
use tokio::sync::{mpsc, oneshot};

use super::losses::EarlierLosses;
use super::{ConsumeArgs, OutputFormat, ReadRange, RecordSelection, RecordWriter, StopReason, note_stop};
use crate::stdout_buffer::StdoutBuffer;

/// The records that a member holds while standard output is slow. While the output keeps up, the member takes more at once.
const WORKERS: usize = 64;

/// Records, and the sender that accepts a number of them, from the first on. The group gets the others back.
type Job = (Vec<Attempt>, oneshot::Sender<usize>);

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
    let (sender, jobs) = mpsc::channel(WORKERS);
    let handler = async move |records: Vec<Attempt>| {
        let (accept, accepted) = oneshot::channel();
        let _ = sender.send((records, accept)).await;
        accepted.await.unwrap_or(0)
    };
    let workers = args.count.map_or(WORKERS, |count| count.min(WORKERS as u64) as usize);
    // Handle signals before joining, so that the member always leaves the group.
    let mut stop = StopSignals::listen_with_hangup()?;
    let member =
        client.share_group(group).topics([&args.topic]).workers(workers).client_name("quire consume");
    let member = member.build_in_bulk(handler).map_err(member_failure)?;
    let handle = member.handle();

    let form = OutputFormat::new(args.format.as_ref(), args.json, args.parse_json);
    let mut writer = RecordWriter::with_output(form, StdoutBuffer::default());
    let mut running = pin!(member.run_until(std::future::pending::<()>()));
    let ending = tokio::select! {
        ending = write_records(jobs, &mut writer, args, selection, &mut stop) => ending,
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
    mut jobs: mpsc::Receiver<Job>,
    writer: &mut RecordWriter<StdoutBuffer>,
    args: &ConsumeArgs,
    selection: &RecordSelection,
    stop: &mut StopSignals,
) -> Result<StopReason, Failure> {
    loop {
        let (records, accept) = tokio::select! {
            biased;
            () = stop.stop() => return Ok(StopReason::Interrupted),
            () = output::stdout_closed() => return Err(Failure::OutputClosed),
            // The channel closes only when the member has failed, and the caller reports that.
            Some(job) = jobs.recv() => job,
        };

        // The count of written records after each of the job's records.
        let mut counts = Vec::with_capacity(records.len());
        for record in &records {
            if args.count == Some(writer.records) {
                break;
            }
            let selected = selection.select(record).await;
            if selection.was_registry_unavailable() {
                return Err(Failure::failed("the schema registry is unavailable")
                    .hint("the group delivers this record again"));
            }
            if let Some(decoded) = selected {
                writer.write(record, &decoded)?;
                writer.out.end_record();
            }
            counts.push(writer.records);
        }

        // An interrupted write may have passed some of the records on.
        let drained = writer.out.drain(stop).await;
        let passed_on = writer.records - writer.out.pending_records();
        let _ = accept.send(counts.partition_point(|count| *count <= passed_on));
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
