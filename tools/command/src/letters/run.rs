//! The state of one run over one dead-letter topic.
//!
//! ```text
//! add ─► selected ── checks ──► checked ── walk ──► steps ── chunk, writer ──► committed
//!                      └─► refused letters, which the walk then passes over
//! ```

use std::collections::VecDeque;
use std::pin::pin;
use std::time::{Duration, Instant};

use quire_client::{Client, Compression, ConsumeError, ConsumedRecord, DeadLetter, ErrorCode, SendError};
use quire_protocol::sent_letters::SentLetters;
use tokio::time::timeout;

use super::checks::Checks;
use super::chunk::{self, Outcome, Step};
use super::selection::Selection;
use super::tally::{SourcePosition, Tally};
use super::topic::{LetterTopic, SentByPartition};
use super::walk::{self, Walk};
use super::writer::{WriteError, Writer, is_transient};
use super::{Action, RunOptions};
use crate::failure::Failure;

/// A letter of a paced run waits this long for others, before its transaction opens.
const LINGER: Duration = Duration::from_millis(500);
/// Letters without copies are small, and their originals may not be.
const CHECKED_BYTES_MAX: usize = 8 * chunk::BYTES_MAX;
/// A run ends after this many transactions in a row were aborted by a timeout or an outage.
const ABORTS_MAX: u32 = 3;
/// After a request to stop, a transaction may take this long to end.
const STOP_TIME_MAX: Duration = Duration::from_secs(5);

/// Finishes the selected letters of one topic. A record that cannot be sent is counted and reported, and stays outstanding.
pub struct Run {
    client: Client,
    topic: LetterTopic,
    checks: Checks,
    walk: Walk,
    /// `None` in a dry run, and if the run has nothing to do.
    writer: Option<Writer>,
    tally: Tally,
    letter_bytes_max: usize,
    /// The letters that are not checked yet.
    selected: Vec<ConsumedRecord>,
    selected_bytes: usize,
    first_selected_at: Instant,
    /// How many letters are checked at once.
    checks_max: usize,
    /// The steps that finish letters, until the walk reaches them.
    checked: VecDeque<Step>,
    /// Every outstanding letter from the committed offsets to the positions of the walk.
    steps: Vec<Step>,
    /// The size of the next transaction. It is 1 after an abort and then doubles, because an abort wastes all records of a transaction.
    steps_max: usize,
    /// Less than the size of a transaction that has timed out.
    steps_ceiling: usize,
    aborts_in_a_row: u32,
    /// Why the walk cannot continue. The run ends with it, after the steps before it.
    obstacle: Option<Failure>,
}

impl Run {
    /// Starts a run for this selection. Unless it is a dry run, it takes over from any other run, and corrects the stored count.
    ///
    /// # Errors
    /// If another run has committed since `topic` was read, or a request fails.
    pub async fn start(
        client: &Client,
        topic: LetterTopic,
        selection: &Selection,
        action: &Action,
        options: &RunOptions,
    ) -> Result<Run, Failure> {
        let mut run = Run {
            client: client.clone(),
            checks: Checks::new(client, action, options),
            walk: Walk::default(),
            writer: None,
            tally: Tally::new(topic.name(), action, options, selection.unreadable_batches),
            letter_bytes_max: chunk::size_limit(&topic.description),
            topic,
            selected: Vec::new(),
            selected_bytes: 0,
            first_selected_at: Instant::now(),
            checks_max: chunk::STEPS_MAX,
            checked: VecDeque::new(),
            steps: Vec::new(),
            steps_max: chunk::STEPS_MAX,
            steps_ceiling: chunk::STEPS_MAX,
            aborts_in_a_row: 0,
            obstacle: None,
        };
        if !options.is_dry_run
            && (selection.count() > 0 || !walk::correct_gaps(client, &run.topic).await?.is_empty())
        {
            run.writer = Some(Writer::start(client, &mut run.topic, Compression::None).await?);
            run.correct_gaps().await?;
        }
        Ok(run)
    }

    /// Returns the outcomes so far.
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns the dead-letter topic. Its counts are current after [`Run::end`].
    pub fn topic(&self) -> &LetterTopic {
        &self.topic
    }

    /// Takes the next record of the selection. Call [`Run::advance`] before the next, and regularly while none comes.
    pub fn add(&mut self, record: ConsumedRecord) {
        if self.selected.is_empty() {
            (self.first_selected_at, self.selected_bytes) = (Instant::now(), 0);
        }
        self.selected_bytes += record.key.iter().chain(&record.value).map(|bytes| bytes.len()).sum::<usize>();
        self.selected.push(record);
    }

    /// Returns whether enough letters have gathered for [`Run::advance`], or have waited long enough.
    pub fn is_due(&self) -> bool {
        self.selected.len() >= chunk::STEPS_MAX
            || (!self.selected.is_empty()
                && (self.selected_bytes >= chunk::BYTES_MAX || self.first_selected_at.elapsed() >= LINGER))
    }

    /// Finishes the letters that were added. Returns false if `stop` has come first; only [`Run::end`] may follow then.
    ///
    /// # Errors
    /// If the cluster is unavailable, another run has taken over, or a letter cannot be passed over.
    pub async fn advance(&mut self, stop: impl Future<Output = ()>) -> Result<bool, Failure> {
        let mut stop = pin!(stop);
        while self.has_work() {
            let mut step = Box::pin(self.step());
            tokio::select! {
                biased;
                () = &mut stop => {
                    // The counts are exact unless a transaction is cancelled.
                    return timeout(STOP_TIME_MAX, step).await.unwrap_or(Ok(())).map(|()| false);
                }
                stepped = &mut step => stepped?,
            }
        }
        Ok(true)
    }

    /// Finishes the whole selection without pauses. `report` gets the outcomes after each chunk. Returns false if `stop` has come first.
    ///
    /// # Errors
    /// As [`Run::advance`].
    pub async fn complete(
        &mut self,
        selection: &Selection,
        stop: impl Future<Output = ()>,
        mut report: impl FnMut(&Tally),
    ) -> Result<bool, Failure> {
        let mut stop = pin!(stop);
        let mut replay = Box::pin(selection.replay(&self.client, self.topic.name()).build()).await?;
        loop {
            tokio::task::coop::consume_budget().await;
            let next = tokio::select! {
                biased;
                next = replay.next() => next,
                () = &mut stop => return Ok(false),
            };
            match next {
                None => return self.advance(stop).await,
                // The selection has counted the batch.
                Some(Err(ConsumeError::UnreadableBatch { .. })) => {}
                Some(record) => self.add(record?),
            }
            if self.is_due() {
                if !self.advance(&mut stop).await? {
                    return Ok(false);
                }
                report(&self.tally);
            }
        }
    }

    /// Ends the run, and reads what is still outstanding. It does not wait long for a cluster that is down.
    pub async fn end(&mut self) {
        let Some(writer) = self.writer.take() else { return };
        let _ = timeout(STOP_TIME_MAX, Box::pin(writer.close())).await;
        let _ = timeout(STOP_TIME_MAX, self.topic.refresh(&self.client)).await;
    }

    fn has_work(&self) -> bool {
        self.has_checked_letters() || !self.selected.is_empty() || self.obstacle.is_some()
    }

    fn has_checked_letters(&self) -> bool {
        !self.checked.is_empty() || !self.steps.iter().all(Step::is_passing)
    }

    /// Checks a chunk of letters, or writes one transaction.
    async fn step(&mut self) -> Result<(), Failure> {
        if !self.has_checked_letters() {
            return match self.obstacle.take() {
                Some(obstacle) => Err(obstacle),
                None => self.check_letters().await,
            };
        }

        if let Err(obstacle) = self.walk_on().await {
            self.checked.clear();
            self.obstacle = Some(obstacle);
        }
        match chunk::length(&self.steps, self.steps_max, !self.checked.is_empty()) {
            0 => Ok(()),
            length => self.write(length).await,
        }
    }

    /// Moves the first letters from `selected` to `checked`, or counts their refusal.
    async fn check_letters(&mut self) -> Result<(), Failure> {
        let count = self.selected.len().min(self.checks_max);
        let is_giving_up = self.tally.action == Action::GiveUp;
        let letters = Vec::from_iter(self.selected[..count].iter().map(DeadLetter::parse));

        // In this order, one consumer reads all originals of a partition.
        let mut order =
            Vec::from_iter(letters.iter().enumerate().filter_map(|(at, it)| Some((at, it.as_ref()?))));
        order.sort_by(|(_, a), (_, b)| {
            (&a.topic, a.partition, a.offset).cmp(&(&b.topic, b.partition, b.offset))
        });
        let (mut results, mut bytes) = (vec![None; count], 0);
        for (index, letter) in if is_giving_up { Vec::new() } else { order } {
            let result = self.checks.check(&self.selected[index], letter).await?;
            bytes += result.as_ref().map_or(0, |(retry, _)| retry.bytes);
            if bytes > CHECKED_BYTES_MAX && count > 1 {
                self.checks_max = count / 2;
                return Ok(());
            }
            results[index] = Some(result);
        }

        for (record, checked) in self.selected.drain(..count).zip(letters.into_iter().zip(results)) {
            let position = SourcePosition::new(record.partition, record.offset);
            let outcome = match checked {
                _ if is_giving_up => Outcome::GiveUp,
                (Some(letter), Some(result)) => {
                    let origin = (letter.topic.as_str().into(), letter.partition.0);
                    match result {
                        Ok((retry, evidence)) => Outcome::Retry { retry, origin, evidence },
                        Err(why) => {
                            self.tally.count_refusal(origin, position, why);
                            continue;
                        }
                    }
                }
                _ => {
                    self.tally.count_other_record(position);
                    continue;
                }
            };
            match self.tally.is_dry_run() {
                true => self.tally.count_finished(position, outcome),
                false => {
                    self.checked.push_back(Step { outcome, ..Step::passing(record, self.letter_bytes_max) })
                }
            }
        }
        Ok(())
    }

    /// Reads on towards the checked letters, until the steps fill a transaction.
    async fn walk_on(&mut self) -> Result<(), Failure> {
        let mut bytes: usize = self.steps.iter().map(Step::bytes).sum();
        while self.steps.len() < chunk::STEPS_MAX && bytes < chunk::BYTES_MAX {
            let Some((partition, wanted)) = self.checked.front().map(|it| (it.partition, it.offset)) else {
                break;
            };
            let step = match self.walk.next(&self.client, &self.topic, partition).await? {
                Some(letter) if letter.offset < wanted => Step::passing(letter, self.letter_bytes_max),
                Some(letter) if letter.offset == wanted => {
                    self.checked.pop_front().expect("it was read above")
                }
                _ => {
                    let what = format!(
                        "the letter at offset {wanted} of partition {partition} was deleted during the run"
                    );
                    return Err(Failure::failed(what).hint("repeat this command"));
                }
            };
            bytes += step.bytes();
            self.steps.push(step);
        }
        Ok(())
    }

    /// Writes the first steps in one transaction. After an abort, it only prepares the next attempt.
    async fn write(&mut self, length: usize) -> Result<(), Failure> {
        let steps = &self.steps[..length];
        let progress =
            chunk::progress_after(steps, self.topic.name(), |partition| self.topic.finished(partition));
        let writer = self.writer.as_mut().expect("a run with letters to finish has a writer");
        let is_compressing = writer.compression != Compression::None;
        let written = writer.write(&self.topic, steps, &progress, &self.tally).await;

        match written {
            Ok(moves) => {
                self.store(progress);
                for step in self.steps.drain(..length) {
                    self.tally.count_finished(SourcePosition::new(step.partition, step.offset), step.outcome);
                }
                moves.into_iter().for_each(|(from, to)| self.tally.follow_move(from, to));
                self.aborts_in_a_row = 0;
                self.steps_max = (2 * self.steps_max).min(self.steps_ceiling);
            }
            Err(WriteError::Ended(failure)) => return Err(failure),
            Err(WriteError::Aborted(cause))
                if is_transient(&cause) && self.aborts_in_a_row + 1 < ABORTS_MAX =>
            {
                self.aborts_in_a_row += 1;
                (self.steps_max, self.steps_ceiling) = (1, self.steps_ceiling.min(length).div_ceil(2));
                return self.correct_gaps().await;
            }
            // Not every reader has the codec, so only a record that needs it is compressed.
            Err(WriteError::RetryRejected(cause) | WriteError::Aborted(cause))
                if cause.code() == Some(ErrorCode::RecordTooLarge) && !is_compressing =>
            {
                return self.restart_writer(Compression::Zstd).await;
            }
            Err(WriteError::RetryRejected(cause)) => self.on_rejection(length, &cause),
            Err(WriteError::Aborted(cause)) => {
                let context = format!("the letters of \"{}\" cannot be finished", self.topic.name());
                return Err(Failure::from(cause).context(&context));
            }
        }
        if is_compressing { self.restart_writer(Compression::None).await } else { Ok(()) }
    }

    /// Refuses the rejected retry if it was the only one among the first steps. Otherwise smaller transactions will find it.
    fn on_rejection(&mut self, length: usize, cause: &SendError) {
        let mut retries =
            self.steps[..length].iter().enumerate().filter_map(|(at, it)| Some((at, it.retry()?)));
        let (Some((rejected, retry)), None) = (retries.next(), retries.next()) else {
            self.steps_max = 1;
            return;
        };

        let (topic, why) = (retry.topic.clone(), cause.to_string());
        let is_topic_barred = matches!(
            cause.code(),
            Some(ErrorCode::NotAuthorized | ErrorCode::UnknownTopic | ErrorCode::NotPossible)
        );
        if is_topic_barred {
            self.checks.bar(&topic, &why);
        }
        for (index, step) in self.steps.iter_mut().chain(&mut self.checked).enumerate() {
            let is_refused =
                index == rejected || (is_topic_barred && step.retry().is_some_and(|it| it.topic == topic));
            if is_refused
                && let Outcome::Retry { origin, .. } = std::mem::replace(&mut step.outcome, Outcome::PassOver)
            {
                self.tally.count_refusal(
                    origin,
                    SourcePosition::new(step.partition, step.offset),
                    why.clone(),
                );
            }
        }
        self.checked.retain(|step| !step.is_passing());
    }

    async fn restart_writer(&mut self, compression: Compression) -> Result<(), Failure> {
        self.writer = Some(Writer::start(&self.client, &mut self.topic, compression).await?);
        Ok(())
    }

    async fn correct_gaps(&mut self) -> Result<(), Failure> {
        let corrected = walk::correct_gaps(&self.client, &self.topic).await?;
        if corrected.is_empty() {
            return Ok(());
        }
        let writer = self.writer.as_mut().expect("only a run with a writer commits");
        match writer.write(&self.topic, &[], &corrected, &self.tally).await {
            Ok(_) => self.store(corrected),
            Err(WriteError::Ended(failure)) => return Err(failure),
            Err(WriteError::Aborted(cause) | WriteError::RetryRejected(cause)) => return Err(cause.into()),
        }
        Ok(())
    }

    /// Keeps the progress as the coordinator has it.
    fn store(&mut self, progress: SentByPartition) {
        for (partition, sent) in progress {
            self.topic
                .committed
                .insert(partition, SentLetters::from_commit(sent.next_offset(), &sent.metadata()));
        }
    }
}
