//! A model of the task that runs a leader's copy. The product's machine decides every step.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::controller::Request;
use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::{MirrorEvent, MirrorState};
use quire_engine::controller::mirrors::MirrorReport;
use quire_engine::mirror::promotion::LocalCopy;
use quire_engine::mirror::{
    CopyContext, CopyStep, CopyWrite, PartitionCopy, PromotedLog, SourceAnswer, WriteContent,
    next_promotion_step,
};
use quire_engine::restore_point::CopiedEnd;
use quire_host::clock::Now;
use quire_protocol::advice::Sentence;
use quire_protocol::batch::BatchHeader;
use quire_protocol::{ErrorCode, LeaderEpoch, Offset, Timestamp, frame, sentence};
use quire_shard::error::RequestError;
use quire_shard::{CopyContent, CopyRequest, Event, PartitionHandle};
use quire_storage::{NewBatch, ReadError, Residency};
use tokio::sync::oneshot::{self, error::TryRecvError};

use super::source::SourceLog;
use crate::rng::Rng;

#[derive(Debug)]
pub(super) struct Copier {
    pub(super) leader_epoch: LeaderEpoch,
    handle: PartitionHandle,
    machine: PartitionCopy,
    rng: Rng,
    /// The source's leader epoch in the last metadata.
    source_epoch: LeaderEpoch,
    running: Option<RunningStep>,
    first_transaction: Option<Offset>,
    /// The output of a poll: events for the shard, and a report for the controller.
    pub(super) events: Vec<Event>,
    pub(super) report: Option<MirrorEvent>,
}

#[derive(Debug)]
enum RunningStep {
    Query {
        asked_at: Timestamp,
        due: Time,
        answer: SourceAnswer,
    },
    Write {
        expected_end: Offset,
        reply: oneshot::Receiver<Result<Offset, RequestError>>,
    },
    /// Waits until the log is committed up to the start of the last write.
    Commit(Offset),
}

impl Copier {
    pub(super) fn new(now: Now, topic: &Topic, handle: PartitionHandle, rng: Rng) -> Copier {
        Copier {
            leader_epoch: handle.leader_epoch(),
            machine: PartitionCopy::new(&context(now, topic, &handle), handle.leader_epoch()),
            handle,
            rng,
            source_epoch: LeaderEpoch(0),
            running: None,
            first_transaction: None,
            events: Vec::new(),
            report: None,
        }
    }

    /// Ends the running step if it can, and starts the next. `source` is `None` during an outage.
    pub(super) fn poll(&mut self, now: Now, topic: &Topic, source: Option<&mut SourceLog>) {
        let context = context(now, topic, &self.handle);
        let is_copying = context.mirror.state == MirrorState::Copying;
        let new_epoch = source.as_ref().map(|it| it.advertised_epoch()).filter(|it| *it != self.source_epoch);
        if let Some(epoch) = new_epoch.filter(|_| self.running.is_none() || self.rng.chance(500)) {
            self.source_epoch = epoch;
            self.machine.on_source_leader(None);
            self.running.take_if(|it| matches!(it, RunningStep::Query { .. }));
        }
        self.running = self.running.take().and_then(|step| self.continue_step(&context, step));
        let reader = self.handle.reader();
        let step = match self.running {
            Some(_) => None,
            None if is_copying => self.machine.next_step(&context),
            None => {
                let log = PromotedLog {
                    index: self.handle.id().partition,
                    leader_epoch: self.leader_epoch,
                    is_followed: self.handle.role().is_followed,
                    end: reader.end_offset(),
                    open: &reader.open_transactions(),
                    first_transaction: self.first_transaction,
                };
                next_promotion_step(&context, log)
            }
        };
        if self.rng.chance(100) {
            self.report = self.machine.due_checkpoint(&context).filter(|_| now.is_trusted);
            self.events.extend(
                self.machine.due_trim(&context).map(|to| Event::Trim { partition: self.handle.id(), to }),
            );
        }
        match step {
            None => {}
            Some(CopyStep::ReadLogEnd) => self.read_log_end(now.time),
            Some(CopyStep::FindTransaction(from)) => match reader.find_transaction(from) {
                Ok(found) => self.first_transaction = Some(found),
                Err(error @ ReadError::Corrupt { .. }) => {
                    self.events.push(Event::ReadFailed { partition: self.handle.id(), error })
                }
                Err(_) => {}
            },
            Some(CopyStep::Ask(query)) => {
                let answer = source
                    .filter(|it| it.advertised_epoch() == self.source_epoch)
                    .map(|it| it.answer(self.source_epoch, query));
                let answer = answer.unwrap_or_else(|| {
                    SourceAnswer::Failed("the source is down, or has another leader".to_owned())
                });
                let due = now.time + self.rng.latency(Duration::ZERO, Duration::from_millis(100));
                self.running = Some(RunningStep::Query { asked_at: now.timestamp, due, answer });
            }
            Some(CopyStep::Write(write)) => self.running = Some(self.write(write)),
            Some(CopyStep::Report(MirrorEvent::Halted(_))) if context.stored.halt.is_some() => {
                self.machine.on_reported()
            }
            Some(CopyStep::Report(MirrorEvent::Gap(gap))) if context.stored.gaps.contains(&gap) => {
                self.machine.on_reported()
            }
            Some(CopyStep::Report(event)) => self.report = Some(event),
        }
    }

    pub(super) fn request_for(&self, event: MirrorEvent) -> Request {
        Request::ReportMirrors(vec![MirrorReport {
            partition: self.handle.id(),
            leader_epoch: self.leader_epoch,
            event,
        }])
    }

    pub(super) fn describe(&self, now: Now, topic: &Topic) -> LocalCopy {
        let (progress, reader) =
            (self.machine.progress(&context(now, topic, &self.handle)), self.handle.reader());
        LocalCopy {
            progress,
            log_start: reader.log_start(),
            open_transactions: reader.open_transactions().len() as u32,
            ..LocalCopy::default()
        }
    }

    pub(super) fn copied_end(&self, now: Now, topic: &Topic) -> Option<CopiedEnd> {
        let context = context(now, topic, &self.handle);
        let progress = self.machine.progress(&context);
        let end = progress.copied_to.min(context.high_watermark);
        self.handle.role().is_settled.then_some(CopiedEnd {
            end,
            gap_end: progress.copied_to,
            unbroken_since: progress.unbroken_since?,
        })
    }

    fn continue_step(&mut self, context: &CopyContext<'_>, step: RunningStep) -> Option<RunningStep> {
        match step {
            RunningStep::Query { asked_at, due, answer } if due <= context.now => {
                self.machine.on_source_log(quire_engine::mirror::SourceLog {
                    is_compacted: context.config.cleanup.compacts(),
                    is_local: true,
                });
                self.machine.on_answer(context, asked_at, answer).map(|write| self.write(write))
            }
            RunningStep::Write { expected_end, mut reply } => {
                match reply.try_recv() {
                    Err(TryRecvError::Empty) => return Some(RunningStep::Write { expected_end, reply }),
                    Ok(Ok(_)) => return self.continue_step(context, RunningStep::Commit(expected_end)),
                    Ok(Err(error)) if error.code == ErrorCode::InvalidBatch => {
                        self.machine.on_write_refused(
                            context,
                            self.handle.reader().end_offset(),
                            &error.message,
                        );
                    }
                    failed => self.machine.on_log_error(context.now, sentence!("{failed:?}")),
                }
                None
            }
            RunningStep::Commit(end) if context.high_watermark >= end => None,
            step => Some(step),
        }
    }

    fn read_log_end(&mut self, now: Time) {
        let (reader, end) = (self.handle.reader(), self.handle.reader().end_offset());
        match (end > reader.log_start())
            .then(|| reader.read(Offset(end.0 - 1), 1, end, Residency::Any))
            .transpose()
        {
            Ok(slice) => {
                let last =
                    slice.and_then(|it| BatchHeader::parse(&it.frames.first()?[frame::HEADER_LEN..]).ok());
                self.machine.on_log_end(end, last);
            }
            Err(error) => {
                self.machine.on_log_error(now, Sentence::new(&error));
                if let ReadError::Corrupt { .. } = error {
                    self.events.push(Event::ReadFailed { partition: self.handle.id(), error });
                }
            }
        }
    }

    fn write(&mut self, CopyWrite { expected_end, content }: CopyWrite) -> RunningStep {
        let content = match content {
            WriteContent::Batches(batches) => {
                // A request for another log end arrives first, and must append nothing.
                if let [_, .., last] = &batches[..]
                    && self.rng.chance(100)
                {
                    self.write(CopyWrite {
                        expected_end: last.0.base_offset,
                        content: WriteContent::Batches(vec![last.clone()]),
                    });
                }
                CopyContent::Batches(
                    batches.into_iter().map(|(header, bytes)| NewBatch { header, bytes }).collect(),
                )
            }
            WriteContent::SkipTo(to) => CopyContent::SkipTo { to },
            WriteContent::Bridge(to) => CopyContent::Bridge { to },
            WriteContent::AbortOpenTransactions => CopyContent::AbortOpenTransactions,
        };
        let (sender, reply) = oneshot::channel();
        let request = CopyRequest {
            leader_epoch: self.leader_epoch,
            expected_end,
            content,
            permit: Default::default(),
        };
        self.events.push(Event::Copy(self.handle.id(), request, sender));
        RunningStep::Write { expected_end, reply }
    }
}

fn context<'a>(now: Now, topic: &'a Topic, handle: &PartitionHandle) -> CopyContext<'a> {
    let mirror = topic.mirror.as_ref().expect("a topic keeps its mirror");
    CopyContext {
        now: now.time,
        wall: now.timestamp,
        is_wall_trusted: now.is_trusted,
        topic: &topic.name,
        partition: handle.id().partition,
        config: &topic.config,
        mirror,
        stored: mirror.partition(handle.id().partition),
        log_start: handle.reader().log_start(),
        high_watermark: handle.reader().high_watermark(),
        last_stable: handle.reader().decided_end(),
        stable_limit: handle.reader().last_stable_offset(),
    }
}
