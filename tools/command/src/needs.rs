//! Says who still needs the records that a change would delete or skip.
//!
//! Every such command and form calls [`find`] first, and shows its sentences. If there is a warning, a script needs `--yes`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_client::{
    Admin, ErrorCode, GroupProgress, GroupReport, Offset, PartitionIndex, PurgePreview, RecordAges,
    TopicDescription,
};
use quire_protocol::CollectBTree;
use quire_protocol::dead_letter::ORIGINS_SETTING;
use quire_protocol::sent_letters::{self, SentLetters};
use quire_protocol::topic_config::values::items;

use crate::group::explain::Snapshot;
use crate::group::outstanding::{self, is_dead_letter_topic, retry_group};
use crate::group::{blocking, share_starts};
use crate::output::{counted, one_line};
use crate::topic::partitions::is_count_known;
use crate::topic::settings::is_protected;
use crate::{archive, time};

/// A coordinator that is down must not hold up a deletion, which may be the remedy for a full disk.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(10);
const LOOKUPS_AT_ONCE: usize = 16;
const WARNINGS_MAX: usize = 10;
const COPY_SETTING: &str = "errors.deadletterqueue.copy.record.enable";

/// The way in which a change takes records from their readers.
#[derive(Debug, Clone, Copy)]
pub enum Removal<'a> {
    /// A trim deletes them at once.
    Trim,
    /// Retention or compaction deletes them, which waits for the archive.
    Cleanup,
    /// Their topic is deleted or purged.
    Deletion,
    /// A reset moves this group past them.
    Skip(&'a GroupReport),
    /// A reset creates this group after the records.
    Start(&'a str),
    /// This group loses its offsets, so that its consumers may start after them.
    OffsetDeletion(&'a GroupReport),
}

/// Records of one topic.
#[derive(Debug, Clone)]
pub struct Records {
    topic: String,
    /// `None` selects all records.
    ranges: Option<BTreeMap<PartitionIndex, Range<Offset>>>,
}

/// The readers that need some records, as sentences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Needs {
    /// The readers that would lose records, and those that could not be checked. The change needs consent if there are any.
    pub warnings: Vec<String>,
    /// The copies of the records that the change affects.
    pub notes: Vec<String>,
}

impl Records {
    /// Selects all records of a topic.
    pub fn all(topic: &str) -> Records {
        Records { topic: topic.to_owned(), ranges: None }
    }

    /// Selects a range of offsets in some partitions.
    pub fn within(topic: &str, ranges: impl IntoIterator<Item = (PartitionIndex, Range<Offset>)>) -> Records {
        let ranges = ranges.into_iter().filter(|(_, range)| !range.is_empty());
        Records { topic: topic.to_owned(), ranges: Some(ranges.collect_map()) }
    }

    /// Returns the selected part of `offsets`.
    fn part_of(&self, partition: PartitionIndex, offsets: Range<Offset>) -> Range<Offset> {
        let Some(ranges) = &self.ranges else { return offsets };
        let selected = ranges.get(&partition).cloned().unwrap_or_default();
        let start = offsets.start.max(selected.start);
        start..offsets.end.min(selected.end).max(start)
    }

    fn count_in(&self, partition: PartitionIndex, offsets: Range<Offset>) -> u64 {
        let part = self.part_of(partition, offsets);
        part.end.since(part.start)
    }

    fn has_partition(&self, partition: PartitionIndex) -> bool {
        self.ranges.as_ref().is_none_or(|ranges| ranges.contains_key(&partition))
    }
}

impl Needs {
    /// Returns all sentences, with `warning: ` before the warnings.
    pub fn lines(&self) -> Vec<String> {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        warnings.chain(self.notes.iter().cloned()).collect()
    }

    fn add_unchecked(&mut self, why: impl std::fmt::Display) {
        self.warnings.push(format!(
            "not all readers of these records could be checked: {}",
            one_line(&why.to_string())
        ));
    }
}

/// Names the groups with unread records, the share groups with unfinished jobs, the outstanding dead letters, the standbys and the
/// archive. The brokers do not list a group that the user may not describe.
pub async fn find(admin: &Admin, removal: Removal<'_>, records: &[Records]) -> Needs {
    let mut needs = Needs::default();
    let lookup = Box::pin(look_up(admin, removal, records, &mut needs));
    if tokio::time::timeout(LOOKUP_TIME_MAX, lookup).await.is_err() {
        needs.add_unchecked("a broker does not respond");
    }

    if needs.warnings.len() > WARNINGS_MAX {
        let omitted = needs.warnings.drain(WARNINGS_MAX..).count() as u64;
        needs.warnings.push(format!("and {}", counted(omitted, "more such warning")));
    }
    needs
}

/// Like [`find`] for a purge, which also erases the dead letters and the retries of these topics. A deleted topic can be named by its id.
pub async fn find_for_purge(admin: &Admin, topics: &[String]) -> Needs {
    let lookup = tokio::time::timeout(LOOKUP_TIME_MAX, find_copies(admin, topics)).await;
    let copies = lookup.map_or(Err("a broker does not respond".to_owned()), |found| {
        found.map_err(|error| error.to_string())
    });

    let names = topics.iter().chain(copies.iter().flat_map(|copies| &copies.guarded.erased)).collect_set();
    let records = Vec::from_iter(names.into_iter().map(|topic| Records::all(topic)));
    let mut needs = find(admin, Removal::Deletion, &records).await;
    match copies {
        Ok(Copies { guarded, unknown }) => {
            needs.notes.extend(guarded.mixed.iter().map(|topic| {
                format!("the purge will be refused, because {topic} may have copies of these records, and other records too")
            }));
            needs.notes.extend(guarded.erased.iter().map(|topic| {
                format!("the purge also erases {topic}, which has dead letters or retries of these records")
            }));
            if !unknown.is_empty() {
                needs.notes.push(format!(
                    "the purge leaves the dead-letter topics that list no origins, which may have copies of these records: {}",
                    unknown.join(", ")
                ));
            }
        }
        Err(why) => needs.add_unchecked(why),
    }
    needs
}

/// The topics that may have copies of the records of purged topics.
struct Copies {
    /// Those that list their origins.
    guarded: PurgePreview,
    /// The dead-letter topics that list no origins.
    unknown: Vec<String>,
}

async fn find_copies(admin: &Admin, purged: &[String]) -> Result<Copies, quire_client::Error> {
    let guarded = match admin.preview_purge(purged).await {
        // A broker of release 0.2.0 erases no letters.
        Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => PurgePreview::default(),
        preview => preview?,
    };

    let live = admin.describe_all_topics().await?;
    let unknown = live.iter().filter(|topic| {
        is_dead_letter_topic(topic, |_| true)
            && origins_of(topic).next().is_none()
            && !purged.contains(&topic.name)
    });
    Ok(Copies { guarded, unknown: unknown.map(|topic| topic.name.clone()).collect() })
}

fn origins_of(topic: &TopicDescription) -> impl Iterator<Item = &str> {
    items(topic.config.get(ORIGINS_SETTING).map_or("", String::as_str))
}

async fn look_up(admin: &Admin, removal: Removal<'_>, records: &[Records], needs: &mut Needs) {
    let (records, topics) = describe_topics(admin, removal, records, needs).await;
    if topics.is_empty() {
        return;
    }

    let (reports, is_deleted) = match removal {
        Removal::Skip(group) | Removal::OffsetDeletion(group) => (vec![group.clone()], false),
        Removal::Start(_) => (Vec::new(), false),
        Removal::Trim | Removal::Cleanup | Removal::Deletion => (list_groups(admin, needs).await, true),
    };
    let mut names = reports.iter().map(|report| report.description.summary.name.clone()).collect_set();
    if let Removal::Start(group) = removal {
        names.insert(group.to_owned());
    }
    let mut readers = snapshot_readers(admin, reports, &topics).await;
    for reader in &readers {
        needs.warnings.extend(records.iter().filter_map(|records| describe_unread(removal, reader, records)));
    }

    for (records, topic) in records.iter().zip(&topics) {
        // A reset of the group `TOPIC@sent` finishes letters. Without its offsets, they are all outstanding again.
        let loses_letters = match removal {
            Removal::OffsetDeletion(_) => false,
            _ if names.contains(&sent_letters::group_of(&topic.name)) => true,
            _ => is_deleted && is_dead_letter_topic(topic, |group| names.contains(group)),
        };
        if loses_letters {
            check_letters(admin, records, topic, needs).await;
        }

        let mut logs = topic.partitions.iter();
        let skips_retries = matches!(removal, Removal::Skip(_) | Removal::Start(_))
            && retry_group(topic).is_some_and(|group| names.iter().any(|name| name.trim() == group))
            && logs.any(|log| records.count_in(log.partition, log.log_start..log.high_watermark) > 0);
        if is_deleted || skips_retries {
            needs.warnings.extend(describe_unstarted_retries(&readers, topic));
        }
    }

    if is_deleted {
        let lookups =
            Vec::from_iter(readers.iter_mut().map(|reader| describe_letters_of(admin, removal, reader)));
        let found: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;
        needs.warnings.extend(found.into_iter().flatten());
        for (records, topic) in records.iter().zip(&topics) {
            check_copies(admin, removal, records, topic, needs).await;
        }
    }
}

/// Returns the selections that may have records, and their topics in the same order.
async fn describe_topics<'a>(
    admin: &Admin,
    removal: Removal<'_>,
    all: &'a [Records],
    needs: &mut Needs,
) -> (Vec<&'a Records>, Vec<TopicDescription>) {
    let all =
        Vec::from_iter(all.iter().filter(|records| !records.ranges.as_ref().is_some_and(BTreeMap::is_empty)));
    let lookups = Vec::from_iter(all.iter().map(|records| admin.describe_topic_at_leaders(&records.topic)));
    let described: Vec<_> = stream::iter(lookups).buffered(LOOKUPS_AT_ONCE).collect().await;

    let mut found = Vec::new();
    for (records, described) in all.into_iter().zip(described) {
        match described {
            // The change itself reports a protection, a wrong name or a missing permission.
            Ok(topic) if matches!(removal, Removal::Deletion) && is_protected(&topic) => {}
            Ok(topic) => {
                let mut logs = topic.partitions.iter();
                let has_records =
                    logs.any(|log| records.count_in(log.partition, log.log_start..log.high_watermark) > 0);
                // A reset also moves a group past the records that were deleted before it read them.
                if has_records || matches!(removal, Removal::Skip(_)) || !is_count_known(&topic) {
                    found.push((records, topic));
                }
            }
            Err(error)
                if matches!(error.code(), Some(ErrorCode::UnknownTopic | ErrorCode::NotAuthorized)) => {}
            Err(error) => needs.add_unchecked(error),
        }
    }
    found.into_iter().unzip()
}

async fn list_groups(admin: &Admin, needs: &mut Needs) -> Vec<GroupReport> {
    let all = admin.all_group_reports().await.map_err(|error| needs.add_unchecked(error)).unwrap_or_default();
    if let Some(why) = all.unknown.first() {
        needs.add_unchecked(why);
    }
    all.reports
}

/// Returns the groups that read these topics or have left them, with their progress in only these topics.
async fn snapshot_readers(
    admin: &Admin,
    mut reports: Vec<GroupReport>,
    topics: &[TopicDescription],
) -> Vec<Snapshot> {
    let ids: BTreeSet<_> = topics.iter().map(|topic| topic.id).collect_set();
    reports.retain(|report| sent_letters::topic_of(&report.description.summary.name).is_none());
    let all_progress = admin.progress_of_groups(&reports, topics, &mut RecordAges::default()).await;

    let mut readers = Vec::new();
    for (report, mut progress) in reports.into_iter().zip(all_progress) {
        progress.retain(|progress| ids.contains(&progress.id.topic));
        if !progress.is_empty() {
            // The only reader of a topic may be down, while the group's other members run.
            let mut reader = Snapshot::new(report, progress, time::now());
            reader.progress.append(&mut reader.left);
            readers.push(reader);
        }
    }
    share_starts::subtract_older(admin, &mut readers).await;
    blocking::clear_empty_lags(admin, &mut readers).await;
    readers
}

fn describe_unread(removal: Removal<'_>, reader: &Snapshot, records: &Records) -> Option<String> {
    let is_selected =
        |it: &&GroupProgress| it.topic == records.topic && records.has_partition(it.id.partition);
    let (mut unread, mut deleted, mut unknown) = (0, 0, 0);
    for progress in reader.progress.iter().filter(is_selected) {
        let Ok(log) = &progress.log else {
            unknown += 1;
            continue;
        };
        // A share group that has not started a partition may skip its older records anyway.
        let next = progress.committed.unwrap_or(Offset(log.end.0.saturating_sub(log.lag))).max(log.log_start);
        unread += records.count_in(progress.id.partition, next..log.end).min(log.lag);
        if let (Removal::Skip(_), Some(committed)) = (removal, progress.committed) {
            deleted += records.count_in(progress.id.partition, committed..log.log_start);
        }
    }

    let (kind, noun) = match reader.share {
        Some(_) => ("share group", "unfinished job"),
        None => ("group", "unread record"),
    };
    let (group, topic) = (one_line(&reader.group.summary.name), one_line(&records.topic));
    let verb = match removal {
        Removal::Trim | Removal::Cleanup | Removal::Deletion => "would lose",
        Removal::Skip(_) | Removal::Start(_) => "would skip",
        Removal::OffsetDeletion(_) => "would lose its offsets, and could then skip",
    };
    let warning = match (unread, unknown) {
        (0, 0) => None,
        (_, 0) => Some(format!("{kind} {group} {verb} {} of {topic}", counted(unread, noun))),
        (0, _) => Some(format!(
            "{kind} {group} may have {noun}s in {} of {topic} whose leader does not respond",
            counted(unknown, "partition")
        )),
        _ => Some(format!("{kind} {group} {verb} at least {} of {topic}", counted(unread, noun))),
    };

    let gone = || format!("{} that retention or a trim has deleted", counted(deleted, noun));
    match warning {
        _ if deleted == 0 => warning,
        Some(warning) => Some(format!("{warning}, and {}", gone())),
        None => {
            Some(format!("{kind} {group} would skip {} from {topic}, and no loss would be stored", gone()))
        }
    }
}

/// A group has no position in its retry topic until a member has read there. All retries wait for it then.
fn describe_unstarted_retries(readers: &[Snapshot], topic: &TopicDescription) -> Option<String> {
    let group = retry_group(topic)?;
    let mut progress =
        readers.iter().filter(|it| it.group.summary.name.trim() == group).flat_map(|it| &it.progress);
    let has_started = progress.any(|progress| progress.id.topic == topic.id);
    (!has_started).then(|| {
        format!(
            "group {} would lose retries in {}, which it has not started to read",
            one_line(group),
            topic.name
        )
    })
}

/// Counts the outstanding letters among the records of a dead-letter topic.
async fn check_letters(admin: &Admin, records: &Records, topic: &TopicDescription, needs: &mut Needs) {
    let sent = match admin.sent_letters(topic).await {
        Ok(sent) => sent,
        Err(error) => return needs.add_unchecked(error),
    };
    let none = SentLetters::default();
    let counts = topic.partitions.iter().map(|log| {
        let (offsets, sent) = (log.log_start..log.high_watermark, sent.get(&log.partition).unwrap_or(&none));
        let (all, in_log) = (sent.outstanding(offsets.clone()), sent.unfinished(offsets.clone()));
        let selected = sent.unfinished(records.part_of(log.partition, offsets));
        // Only the number of the gaps is stored, so they may be inside or outside a part of the log.
        (selected.saturating_sub(in_log - all), selected.min(all))
    });

    let (at_least, at_most) = counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1));
    if at_most > 0 {
        let (bound, letters) =
            (if at_least < at_most { "up to " } else { "" }, counted(at_most, "outstanding dead letter"));
        needs.warnings.push(format!("{bound}{letters} of {} would never be retried", one_line(&topic.name)));
    } else if !is_count_known(topic) {
        needs.add_unchecked(format!("a partition of {} is unavailable", topic.name));
    }
}

/// A letter without a copy needs its original record. Other letters need their origin's topic, unless they go to a retry topic.
async fn describe_letters_of(admin: &Admin, removal: Removal<'_>, reader: &mut Snapshot) -> Vec<String> {
    let effect = match (removal, has_copies(admin, reader).await) {
        (Removal::Deletion, true) => "they cannot return to a deleted topic",
        (_, true) => return Vec::new(),
        (_, false) => "they cannot be retried without their original records",
    };
    outstanding::check(admin, reader).await;

    let group = one_line(&reader.group.summary.name);
    Vec::from_iter(reader.outstanding_letters.iter().map(|letters| {
        let count = letters.count.as_ref().map_or("may have outstanding dead letters".to_owned(), |count| {
            format!("has {}", counted(*count, "outstanding dead letter"))
        });
        format!("group {group} {count} in {}, and {effect}", one_line(&letters.topic))
    }))
}

/// Whether the group's dead letters contain their records. Those of a worker pool do, unless a record is too large for a letter.
async fn has_copies(admin: &Admin, reader: &Snapshot) -> bool {
    let Some(share) = &reader.share else { return true };
    let settings = admin.group_config(&reader.group.summary.name).await.unwrap_or_default();
    settings.iter().any(|setting| setting.name == COPY_SETTING && setting.value == "true")
        && share.partitions.values().all(|partition| partition.copies_refused_for.is_none())
}

/// A standby and the archive follow a topic's deletion, so they need no consent for it.
async fn check_copies(
    admin: &Admin,
    removal: Removal<'_>,
    records: &Records,
    topic: &TopicDescription,
    needs: &mut Needs,
) {
    let name = one_line(&topic.name);
    let mut sentences = Vec::new();
    for standby in admin.topic_standbys(&topic.name).await.unwrap_or_default() {
        sentences.push(format!(
            "cluster {} has mirrored {name}; if it still does, its mirror status shows whether it has these records",
            one_line(&standby)
        ));
    }

    if !matches!(removal, Removal::Cleanup)
        && let Some(status) = archive::find_topic(admin, topic).await
    {
        let archived = status.topics.iter().filter(|it| it.is_copying).flat_map(|it| &it.partitions);
        let counts = archived.filter_map(|archived| {
            let log = topic.partitions.get(archived.partition.0 as usize)?;
            Some(records.count_in(log.partition, archived.offsets.end.max(log.log_start)..log.high_watermark))
        });
        let missing: u64 = counts.sum();
        if missing > 0 {
            sentences.push(format!(
                "the archive lacks {} of {name}, which no restore can bring back",
                counted(missing, "record")
            ));
        }
    }

    match removal {
        Removal::Deletion => needs.notes.extend(sentences),
        _ => needs.warnings.extend(sentences),
    }
}

#[cfg(test)]
mod tests {
    use quire_client::Error;

    use super::*;
    use crate::group::sample::{progress, snapshot};

    fn before(offset: u64, partitions: &[u32]) -> Records {
        Records::within(
            "flights",
            partitions.iter().map(|index| (PartitionIndex(*index), Offset(0)..Offset(offset))),
        )
    }

    #[test]
    fn only_the_selected_records_after_a_groups_position_count() {
        let mut uncommitted = progress(2, 100, 0, 1, None);
        uncommitted.committed = None;
        let group =
            snapshot(vec![], vec![progress(0, 100, 10, 1, None), progress(1, 100, 70, 1, None), uncommitted]);
        let describe = |records: Records| describe_unread(Removal::Trim, &group, &records);
        let lost = |count| Some(format!("group billing would lose {count} unread records of flights"));

        assert_eq!(describe(before(50, &[0, 1])), lost(40));
        assert_eq!(describe(before(500, &[1])), lost(30));
        assert_eq!(describe(before(50, &[2])), lost(50));
        assert_eq!(describe(Records::all("flights")), lost(220));
        assert_eq!([describe(before(70, &[1])), describe(Records::all("other"))], [None, None]);
    }

    #[test]
    fn a_partition_without_a_response_is_never_called_read() {
        let mut silent = progress(1, 100, 100, 1, None);
        silent.log = Err(Error::InvalidRequest("no leader".into()));
        let group = snapshot(vec![], vec![progress(0, 100, 98, 1, None), silent]);
        let describe =
            |records: Records| describe_unread(Removal::Deletion, &group, &records).unwrap_or_default();

        assert!(describe(Records::all("flights")).contains("at least 2 unread records"));
        assert!(describe(before(50, &[0, 1])).contains("may have unread records in 1 partition"));
        assert_eq!(describe(before(50, &[0])), "");
    }
}
