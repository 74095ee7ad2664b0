//! Tracks which letters a run of `--to-origin` has sent back, and commits that in the background.
//!
//! A letter counts as sent once its origin has acknowledged it. So a run that is killed repeats the letters since its last commit,
//! and loses none. The run is the only member of the topic's [group](quire_protocol::sent_letters), which keeps a second run out.
//! After a kill, the next run can start 10 s later. The group stores about 1,000 ranges of sent letters for each partition.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::tasks::spawn;
use quire_client::{
    Admin, Client, ConsumedRecord, Error, ErrorCode, Offset, PartitionIndex, Position, SentLettersMember,
    TopicDescription, TopicId,
};
use quire_protocol::sent_letters::{self, SentLetters};
use quire_protocol::sync::lock;
use quire_protocol::{CollectBTree, limits};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::failure::Failure;
use crate::{advice, connect};

const COMMIT_INTERVAL: Duration = Duration::from_millis(500);

type SentByPartition = BTreeMap<PartitionIndex, SentLetters>;

/// The sent letters of one dead-letter topic, during a run.
pub struct SendProgress {
    admin: Admin,
    topic: TopicDescription,
    /// The offsets of each log at the start of the run.
    logs: BTreeMap<PartitionIndex, Range<Offset>>,
    /// Shared with the replay's filter and with the task that commits.
    sent: Arc<Mutex<SentByPartition>>,
    /// The offsets that the replay has not reached yet. Empty if the replay leaves out outstanding letters.
    unread: BTreeMap<PartitionIndex, Range<Offset>>,
    committer: Option<CommitterHandle>,
}

/// A running [`Committer`].
struct CommitterHandle {
    /// When this is dropped, the task makes a last commit and ends.
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), Error>>,
}

/// The offsets that are done once a letter is sent: its own, and the markers or aborted records before it.
#[derive(Debug, Clone)]
pub(super) struct LetterSpan {
    pub(super) partition: PartitionIndex,
    offsets: Range<Offset>,
}

/// One partition's row of the summary.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SourceSummary {
    /// The partition of the dead-letter topic.
    pub partition: u32,
    /// The offset of the first outstanding letter.
    pub next_offset: u64,
    /// The outstanding letters, without those that arrived during the run.
    pub outstanding: u64,
    /// Always true, because no letter before `next_offset` is outstanding. Scripts check this field before they trim.
    is_safe_to_trim: bool,
}

impl SendProgress {
    /// Reads which letters of `topic` were sent back. Stores nothing before [`SendProgress::begin`].
    ///
    /// # Errors
    /// If the topic does not exist, the user may not describe its group, or the group is beyond the end of a log.
    pub async fn read(client: &Client, topic: &str) -> Result<SendProgress, Failure> {
        let admin = client.admin();
        let described = admin.describe_topic_metadata(topic).await;
        let topic = described.map_err(|error| connect::existing_topic_failure(topic, error))?;
        let mut progress = SendProgress {
            admin,
            topic,
            logs: BTreeMap::new(),
            sent: Arc::default(),
            unread: BTreeMap::new(),
            committer: None,
        };
        progress.refresh().await?;
        Ok(progress)
    }

    /// Returns the id of the dead-letter topic.
    pub fn topic_id(&self) -> TopicId {
        self.topic.id
    }

    /// Returns the offset of each partition's first outstanding letter, where that is after the log start.
    pub fn start_offsets(&self) -> BTreeMap<PartitionIndex, Offset> {
        let sent = lock(&self.sent);
        let starts = sent.iter().map(|(partition, sent)| (*partition, sent.next_offset()));
        starts
            .filter(|(partition, start)| self.logs.get(partition).is_some_and(|log| *start > log.start))
            .collect_map()
    }

    /// Returns the replay's filter, which passes only outstanding letters.
    pub fn filter(&self) -> impl Fn(&ConsumedRecord) -> bool + Send + Sync + use<> {
        let sent = Arc::clone(&self.sent);
        move |record| !lock(&sent).get(&record.partition).is_some_and(|sent| sent.contains(record.offset))
    }

    /// Returns each partition's row.
    pub fn sources(&self) -> Vec<SourceSummary> {
        let sent = lock(&self.sent);
        let rows = self.logs.iter().map(|(partition, log)| SourceSummary {
            partition: partition.0,
            next_offset: sent[partition].next_offset().0,
            outstanding: sent[partition].outstanding(log.clone()),
            is_safe_to_trim: true,
        });
        rows.collect()
    }

    /// Counts the outstanding letters, without those that arrived during the run.
    pub fn outstanding(&self) -> u64 {
        self.sources().iter().map(|source| source.outstanding).sum()
    }

    /// Counts the letters that the topic has, sent or not.
    pub fn retained(&self) -> u64 {
        self.logs.values().map(|log| log.end.since(log.start)).sum()
    }

    /// Joins the group, and starts to commit. Call it before the replay is polled, and call [`SendProgress::store`] at the end.
    ///
    /// `complete_ranges` are the ranges in which the replay returns every outstanding letter. An offset without a letter counts
    /// as sent there, because it would otherwise stay outstanding forever.
    ///
    /// # Errors
    /// If another run is sending this topic's letters, or the user may not join the group.
    pub async fn begin(
        &mut self,
        complete_ranges: &[(PartitionIndex, Range<Offset>)],
    ) -> Result<(), Failure> {
        let member = self.admin.join_sent_letters(&self.topic).await.map_err(|error| self.explain(error))?;
        // Another run may have ended since the first read.
        if let Err(failure) = self.refresh().await {
            member.leave().await;
            return Err(failure);
        }
        self.unread = complete_ranges.iter().cloned().collect_map();

        let committer = Committer {
            admin: self.admin.clone(),
            topic: self.topic.clone(),
            committed: lock(&self.sent).clone(),
            sent: Arc::clone(&self.sent),
        };
        let (stop, stopped) = oneshot::channel();
        self.committer = Some(CommitterHandle { stop, task: spawn(committer.run(member, stopped)) });
        Ok(())
    }

    /// Records that the replay has skipped letters, so that an offset without a returned letter may still be outstanding.
    pub fn mark_incomplete(&mut self) {
        self.unread.clear();
    }

    /// Records that the replay has reached the end of its ranges.
    pub fn mark_end(&mut self) {
        for (partition, offsets) in std::mem::take(&mut self.unread) {
            let rest = LetterSpan { partition, offsets };
            if self.has_room_for(&rest, 0) {
                self.mark_sent(&rest);
            }
        }
    }

    /// Makes the last commit, and leaves the group.
    ///
    /// # Errors
    /// If a commit has failed.
    pub async fn store(&mut self) -> Result<(), Failure> {
        let Some(CommitterHandle { stop, task }) = self.committer.take() else { return Ok(()) };
        drop(stop);
        let stored = task.await.map_err(|error| Failure::failed(error.to_string()))?;
        stored.map_err(|error| {
            let group = sent_letters::group_of(&self.topic.name);
            Failure::from(error)
                .context(&format!("cannot commit to group \"{group}\""))
                .hint("the next run may repeat the letters that this run has sent last")
        })
    }

    pub(super) fn topic_name(&self) -> &str {
        &self.topic.name
    }

    /// Fails if the task that commits has ended, because another run may send the same letters from then on.
    pub(super) async fn check_membership(&mut self) -> Result<(), Failure> {
        if !self.committer.as_ref().is_some_and(|committer| committer.task.is_finished()) {
            return Ok(());
        }
        self.store().await
    }

    /// Records that the replay has returned this letter.
    pub(super) fn reach(&mut self, record: &ConsumedRecord) -> LetterSpan {
        let end = Offset(record.offset.0 + 1);
        let start = match self.unread.get_mut(&record.partition) {
            Some(unread) => std::mem::replace(&mut unread.start, end),
            None => record.offset,
        };
        LetterSpan { partition: record.partition, offsets: start..end }
    }

    /// Returns whether a commit can hold this letter, whichever of the `in_flight` earlier letters are acknowledged.
    pub(super) fn has_room_for(&self, letter: &LetterSpan, in_flight: usize) -> bool {
        let sent = lock(&self.sent);
        let Some(sent) = sent.get(&letter.partition) else { return true };
        if sent.has_room_for(in_flight + 1, letter.offsets.end) {
            return true;
        }
        if in_flight > 0 {
            return false;
        }
        // A letter that extends a range, or closes a gap, may need no room.
        let mut with_letter = sent.clone();
        with_letter.insert(letter.offsets.clone());
        with_letter.has_room_for(0, letter.offsets.end)
    }

    pub(super) fn mark_sent(&mut self, letter: &LetterSpan) {
        // A dry run marks nothing.
        if self.committer.is_some() {
            lock(&self.sent).entry(letter.partition).or_default().insert(letter.offsets.clone());
        }
    }

    /// Returns the failure for a letter for which a commit has no room.
    pub(super) fn no_room_failure(&self, letter: &LetterSpan) -> Failure {
        let LetterSpan { partition, offsets } = letter;
        let offset = offsets.end.0 - 1;
        let earlier = advice!(
            "replay {} --to-origin --partition {} --until {} --dry-run",
            self.topic.name,
            partition,
            offset
        );
        Failure::failed(format!(
            "stopped before offset {offset} of partition {partition}: sent and outstanding letters alternate too often to store them"
        ))
        .hint(format!("first send the earlier letters, or give them up on the command line with --mark-sent; see them with: {earlier}"))
    }

    async fn refresh(&mut self) -> Result<(), Failure> {
        // The commits come first, so that no commit is newer than the end of its log.
        let mut sent = self.admin.sent_letters(&self.topic).await.map_err(|error| self.explain(error))?;
        let ends = Vec::from_iter(self.topic.partitions.iter().map(|it| (it.partition, Position::End)));
        let logs = self.admin.list_offsets(&self.topic.name, ends).await?;
        self.logs = logs.iter().map(|log| (log.partition, log.log_start..log.high_watermark)).collect_map();

        for (partition, log) in &self.logs {
            let sent = sent.entry(*partition).or_default();
            if sent.end() > log.end {
                return Err(self.beyond_end_failure(*partition));
            }
            sent.insert(Offset::ZERO..log.start);
        }
        *lock(&self.sent) = sent;
        Ok(())
    }

    fn beyond_end_failure(&self, partition: PartitionIndex) -> Failure {
        let (topic, group) = (&self.topic.name, sent_letters::group_of(&self.topic.name));
        Failure::failed(format!(
            "group \"{group}\" marks letters beyond the end of partition {partition} as sent: the log has lost records"
        ))
        .hint(format!(
            "choose the first outstanding letter: {}",
            advice!("group reset {} --topic {} --partition {} --to beginning --dry-run", group, topic, partition)
        ))
    }

    fn explain(&self, error: Error) -> Failure {
        let (topic, group) = (&self.topic.name, sent_letters::group_of(&self.topic.name));
        if error.code() != Some(ErrorCode::InstanceInUse) {
            return Failure::from(error)
                .context(&format!("group \"{group}\" stores which letters were sent back"));
        }
        Failure::failed(format!("another run is sending the dead letters of \"{topic}\" back"))
            .hint(format!(
                "wait until it ends; a killed run blocks others for {} s",
                limits::GROUP_SESSION_DEFAULT.as_secs()
            ))
            .hint(format!("see where it runs: {}", advice!("group describe {}", group)))
    }
}

/// The task that sends heartbeats and commits.
struct Committer {
    admin: Admin,
    topic: TopicDescription,
    sent: Arc<Mutex<SentByPartition>>,
    committed: SentByPartition,
}

impl Committer {
    async fn run(
        mut self,
        mut member: SentLettersMember,
        mut stopped: oneshot::Receiver<()>,
    ) -> Result<(), Error> {
        let outcome = loop {
            let is_last = tokio::time::timeout(COMMIT_INTERVAL, &mut stopped).await.is_ok();
            // The commit comes first, because a heartbeat can give up the partitions.
            let mut outcome = self.commit(&member).await;
            if outcome.is_ok() && !is_last {
                outcome = member.heartbeat().await;
            }
            if outcome.is_err() || is_last {
                break outcome;
            }
        };
        member.leave().await;
        if outcome.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UnknownMember)) {
            // The session has ended, as after Ctrl-Z. The run fails anyway, so a second error adds nothing.
            let _ = self.commit_as_new_member().await;
        }
        outcome
    }

    /// Commits the partitions that have changed.
    async fn commit(&mut self, member: &SentLettersMember) -> Result<(), Error> {
        let sent = lock(&self.sent).clone();
        let changed = sent.iter().filter(|(partition, sent)| self.committed.get(partition) != Some(sent));
        member.commit(&Vec::from_iter(changed.map(|(partition, sent)| (*partition, sent)))).await?;
        self.committed = sent;
        Ok(())
    }

    /// Adds this run's letters to those that other runs have committed since its session ended.
    async fn commit_as_new_member(&mut self) -> Result<(), Error> {
        let member = self.admin.join_sent_letters(&self.topic).await?;
        let outcome = async {
            for (partition, theirs) in self.admin.sent_letters(&self.topic).await? {
                lock(&self.sent).entry(partition).or_default().merge(&theirs);
            }
            self.commit(&member).await
        };
        let outcome = outcome.await;
        member.leave().await;
        outcome
    }
}
