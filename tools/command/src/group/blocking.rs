//! Looks up how transactions affect groups: the open ones that hold a group up, their owners, and lag that has no records.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_client::{
    Admin, Error, GroupProgress, IsolationLevel, Offset, OpenTransaction, Position, ProgressLog,
    TopicPartition, TransactionDescription, TransactionFilter,
};
use quire_protocol::CollectBTree;
use tokio::time::timeout;

use super::explain::{BlockingTransaction, Snapshot, TRANSACTION_AGE_MIN, TransactionOwner, position};

/// A broker that does not respond has a finding of its own, and must not delay the others.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_TOPICS: usize = 16;

/// The end of a partition, as a committed reader sees it.
struct CommittedEnd {
    /// No committed record lies after this offset.
    last_record: Offset,
    last_stable_offset: Offset,
    oldest_open: Option<OpenTransaction>,
}

type CommittedEnds = BTreeMap<TopicPartition, CommittedEnd>;

/// Adds the transactions that hold these groups up, and removes lag that consists only of markers and aborted records. Partitions that
/// cannot be looked up stay as they are.
pub async fn add_transactions(admin: &Admin, snapshots: &mut [Snapshot]) {
    let ends = look_up_ends(admin, snapshots, TRANSACTION_AGE_MIN).await;
    let mut producer_ids = BTreeSet::new();
    for snapshot in &mut *snapshots {
        snapshot.progress.iter_mut().for_each(|progress| clear_empty_lag(progress, &ends));
        snapshot.transactions = find_blocking(snapshot, &ends);
        producer_ids.extend(snapshot.transactions.iter().map(|transaction| transaction.producer_id));
    }
    if producer_ids.is_empty() {
        return;
    }
    let filter = TransactionFilter::default().producer_ids(producer_ids);
    let listed = timeout(LOOKUP_TIMEOUT, admin.list_transactions(&filter)).await.ok().and_then(Result::ok);
    let listed = listed.into_iter().flat_map(|listed| listed.transactions);
    let owners = listed.map(|described| (described.producer_id, described)).collect_map();
    for snapshot in snapshots {
        add_owners(&mut snapshot.transactions, &owners);
    }
}

/// Removes lag that consists only of markers and aborted records, however new they are.
pub(crate) async fn clear_empty_lags(admin: &Admin, snapshots: &mut [Snapshot]) {
    let ends = look_up_ends(admin, snapshots, Duration::ZERO).await;
    for progress in snapshots.iter_mut().flat_map(|snapshot| &mut snapshot.progress) {
        clear_empty_lag(progress, &ends);
    }
}

/// A consumer that commits the offset after its last record stays before that record's marker, but nothing waits for it.
fn clear_empty_lag(progress: &mut GroupProgress, ends: &CommittedEnds) {
    if let (Some(position), Some(end)) = (position(progress), ends.get(&progress.id))
        && let Ok(log) = &mut progress.log
        && end.last_record < position
        && end.last_stable_offset >= log.end
    {
        (log.lag, log.behind, log.retention_in) = (0, None, None);
    }
}

/// Returns the transactions with offsets of the group, and each partition's oldest one, unless the group is past its start and so
/// reads uncommitted records.
fn find_blocking(snapshot: &Snapshot, ends: &CommittedEnds) -> Vec<BlockingTransaction> {
    if snapshot.share.as_ref().is_some_and(|share| !share.is_read_committed) {
        return Vec::new();
    }
    let mut found = BTreeMap::new();
    for progress in &snapshot.progress {
        if let Some(open) = ends.get(&progress.id).and_then(|end| end.oldest_open)
            && open.age >= TRANSACTION_AGE_MIN
            && position(progress).is_some_and(|position| position <= open.first_offset)
        {
            let transaction = find_or_add_transaction(&mut found, open.producer_id);
            transaction.age = transaction.age.max(Some(open.age));
            transaction.first_offsets.push((progress.id, open.first_offset));
        }
    }
    for pending in &snapshot.pending {
        find_or_add_transaction(&mut found, pending.producer_id)
            .pending
            .push((pending.topic.clone(), pending.partition.0));
    }
    found.into_values().collect()
}

fn find_or_add_transaction(
    found: &mut BTreeMap<u64, BlockingTransaction>,
    producer_id: u64,
) -> &mut BlockingTransaction {
    found.entry(producer_id).or_insert(BlockingTransaction {
        producer_id,
        owner: None,
        age: None,
        first_offsets: Vec::new(),
        pending: Vec::new(),
    })
}

fn add_owners(transactions: &mut Vec<BlockingTransaction>, owners: &BTreeMap<u64, TransactionDescription>) {
    for transaction in &mut *transactions {
        let Some(described) = owners.get(&transaction.producer_id) else { continue };
        transaction.age = transaction.age.max(described.age);
        transaction.owner = Some(TransactionOwner {
            transactional_id: described.transactional_id.clone(),
            principal: described.principal.clone(),
            timeout: described.timeout,
        });
    }
    // A transaction with an owner and without an age has just ended.
    transactions.retain(|it| it.age.map_or(it.owner.is_none(), |age| age >= TRANSACTION_AGE_MIN));
}

/// Looks up the partitions in which a group has had lag for `age_min`, once for all groups.
async fn look_up_ends(admin: &Admin, snapshots: &[Snapshot], age_min: Duration) -> CommittedEnds {
    let has_waited = |log: &ProgressLog| log.lag > 0 && log.behind.is_none_or(|behind| behind >= age_min);
    let mut topics: BTreeMap<String, BTreeSet<TopicPartition>> = BTreeMap::new();
    for progress in snapshots.iter().flat_map(|snapshot| &snapshot.progress) {
        if progress.log.as_ref().is_ok_and(has_waited) {
            topics.entry(progress.topic.clone()).or_default().insert(progress.id);
        }
    }
    let lookups: Vec<_> = topics.into_iter().map(|(topic, ids)| look_up_topic(admin, topic, ids)).collect();
    let lookups = stream::iter(lookups).buffer_unordered(CONCURRENT_TOPICS);
    let found: Vec<_> = lookups.take_until(tokio::time::sleep(LOOKUP_TIMEOUT)).collect().await;
    found.into_iter().flatten().flatten().collect_map()
}

async fn look_up_topic(
    admin: &Admin,
    topic: String,
    ids: BTreeSet<TopicPartition>,
) -> Result<CommittedEnds, Error> {
    // The end comes first, so that a commit between the two lookups cannot hide its records.
    let both = |id: &TopicPartition| [(id.partition, Position::End), (id.partition, Position::BeforeEnd(1))];
    let positions: Vec<_> = ids.iter().flat_map(both).collect();
    let found = admin.list_offsets_with(&topic, positions, IsolationLevel::ReadCommitted).await?;
    let (found, _) = found.as_chunks::<2>();
    let mut oldest = BTreeMap::new();
    if found.iter().any(|[end, _]| end.offset < end.high_watermark) {
        for open in admin.open_transactions(&topic).await? {
            oldest.entry(open.partition).or_insert(open);
        }
    }
    let ends = ids.into_iter().zip(found).map(|(id, [end, last])| {
        let oldest_open = oldest.remove(&id.partition);
        (id, CommittedEnd { last_record: last.offset, last_stable_offset: end.offset, oldest_open })
    });
    Ok(ends.collect_map())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::sample::{id, progress};

    /// risingwave#24720: the lag must reach 0 behind a final marker.
    #[test]
    fn lag_is_cleared_only_if_no_record_waits_or_may_still_commit() {
        let lag = |last_record, last_stable_offset| {
            let (last_record, last_stable_offset) = (Offset(last_record), Offset(last_stable_offset));
            let end = CommittedEnd { last_record, last_stable_offset, oldest_open: None };
            let mut progress = progress(0, 10, 7, 60, Some(0));
            clear_empty_lag(&mut progress, &[(id(0), end)].into());
            progress.log.expect("it is known").lag
        };
        assert_eq!([lag(6, 10), lag(7, 10), lag(6, 8)], [0, 3, 3]);
    }
}
