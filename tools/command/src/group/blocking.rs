//! Looks up the open transactions that hold a group up, and their owners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quire_client::{Admin, Client, GroupProgress, OpenTransaction, TransactionFilter};
use tokio::time::timeout;

use super::explain::{BlockingTransaction, Snapshot, TRANSACTION_AGE_MIN, TransactionOwner, position};

/// A broker that does not respond has a finding of its own, and must not delay the others.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_TOPICS: usize = 16;

/// Adds the transactions that hold the group up. Those that cannot be looked up are left out.
pub async fn add_transactions(client: &Client, snapshot: &mut Snapshot) {
    let admin = client.admin();
    let mut found = BTreeMap::new();
    for (progress, open) in oldest_ahead(&admin, &snapshot.progress).await {
        let transaction = entry(&mut found, open.producer_id);
        transaction.age = transaction.age.max(Some(open.age));
        transaction.first_offsets.push((progress.id, open.first_offset));
    }
    for pending in &snapshot.pending {
        entry(&mut found, pending.producer_id).pending.push((pending.topic.clone(), pending.partition.0));
    }
    if !found.is_empty() {
        let filter = TransactionFilter::default().producer_ids(found.keys().copied());
        let listed =
            timeout(LOOKUP_TIMEOUT, admin.list_transactions(&filter)).await.ok().and_then(Result::ok);
        for described in listed.into_iter().flat_map(|listed| listed.transactions) {
            let Some(transaction) = found.get_mut(&described.producer_id) else { continue };
            transaction.age = transaction.age.max(described.age);
            transaction.owner = Some(TransactionOwner {
                transactional_id: described.transactional_id,
                principal: described.principal,
                timeout: described.timeout,
            });
        }
    }
    // A transaction with an owner and without an age has just ended.
    let is_reported =
        |it: &BlockingTransaction| it.age.map_or(it.owner.is_none(), |age| age >= TRANSACTION_AGE_MIN);
    snapshot.transactions = found.into_values().filter(is_reported).collect();
}

fn entry(found: &mut BTreeMap<u64, BlockingTransaction>, producer_id: u64) -> &mut BlockingTransaction {
    found.entry(producer_id).or_insert(BlockingTransaction {
        producer_id,
        owner: None,
        age: None,
        first_offsets: Vec::new(),
        pending: Vec::new(),
    })
}

/// Returns each partition's oldest open transaction, unless the group is past its start and so reads uncommitted records.
async fn oldest_ahead<'a>(
    admin: &Admin,
    progress: &'a [GroupProgress],
) -> Vec<(&'a GroupProgress, OpenTransaction)> {
    let has_lag = |progress: &&GroupProgress| progress.log.as_ref().is_ok_and(|log| log.lag > 0);
    let topics: BTreeSet<String> =
        progress.iter().filter(has_lag).map(|progress| progress.topic.clone()).collect();
    let look_up =
        |topic: String| async move { (admin.open_transactions(&topic).await.unwrap_or_default(), topic) };
    let lookups = stream::iter(topics).map(look_up).buffer_unordered(CONCURRENT_TOPICS);
    let listed: Vec<_> = lookups.take_until(tokio::time::sleep(LOOKUP_TIMEOUT)).collect().await;
    let mut oldest = BTreeMap::new();
    for (open, topic) in &listed {
        open.iter().for_each(|open| _ = oldest.entry((topic.as_str(), open.partition)).or_insert(*open));
    }
    let ahead = |progress: &'a GroupProgress| {
        let open = *oldest.get(&(progress.topic.as_str(), progress.id.partition))?;
        (open.age >= TRANSACTION_AGE_MIN && position(progress)? <= open.first_offset)
            .then_some((progress, open))
    };
    progress.iter().filter_map(ahead).collect()
}
