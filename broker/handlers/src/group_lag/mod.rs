//! Measures the lag of the groups that this broker coordinates, for metrics.
//!
//! Prometheus can subtract committed offsets from high watermarks only while a scrape has every series of both, and offsets do not
//! say how long a record has waited. So the coordinator asks the partitions' leaders, and reports one figure for each group and topic.

mod leaders;
mod letters;
mod lookup;
mod starts;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::{blocking, spawn};
use quire_engine::group::description::GroupOffsets;
use quire_host::clock::Clock;
use quire_protocol::rpc::peer::Backlog;
use quire_protocol::{CollectBTree, Offset, Timestamp, TopicId, TopicPartition};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::context::Context;
use leaders::Backlogs;
pub use leaders::serve;
pub(super) use leaders::{encode_position, log_offsets};
pub use letters::TopicLetters;
pub(super) use lookup::look_up_backlogs;
pub(crate) use starts::find_starts;

/// How long a scrape waits for a new measurement before it reports the previous one.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A measurement reads logs, so the pause after it is this many times as long, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// An older measurement is not reported.
const RESULT_AGE_MAX: Duration = Duration::from_secs(10 * 60);
/// From this time on, the shipped rules treat a backlog as abandoned.
const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);

/// The last measurement. Only scrapes start one.
#[derive(Default)]
pub struct LagMeter {
    /// When the next measurement may start. It is locked while one runs.
    due_at: Arc<Mutex<Option<Instant>>>,
    latest: watch::Sender<Option<(Instant, Arc<Measurement>)>>,
}

/// The figures of one measurement. The most urgent come first, because a scrape may omit the last.
#[derive(Default)]
pub struct Measurement {
    pub lags: Vec<TopicLag>,
    pub letters: Vec<TopicLetters>,
}

/// A group's lag in one topic.
#[derive(Debug, PartialEq, Eq)]
pub struct TopicLag {
    pub group: Arc<str>,
    pub topic: TopicId,
    /// Whether the figures cover any partition.
    pub is_measured: bool,
    /// The partitions that they omit: the leader is silent, or there are records and no offset. Only the member has its position then.
    pub unmeasured: u32,
    pub records: u64,
    /// The time since the oldest unprocessed record was appended.
    pub age: Duration,
    /// For a backlog without members: the part of `age` since the last commit. Consumers that assign partitions to themselves
    /// are not members, but they commit.
    pub unattended: Option<Duration>,
}

#[derive(Default)]
struct TopicSum {
    is_measured: bool,
    unmeasured: u32,
    records: u64,
    age: Duration,
}

/// Returns the lags and the outstanding dead letters.
pub async fn current_lags(context: &Arc<Context>) -> Arc<Measurement> {
    let meter = &context.features.lag;
    let started_at = Instant::now();
    if let Ok(mut due_at) = Arc::clone(&meter.due_at).try_lock_owned()
        && due_at.is_none_or(|at| at <= started_at)
    {
        let measurement = measure(context);
        let latest = meter.latest.clone();
        let task = spawn(async move {
            let lags = measurement.await;
            let now = Instant::now();
            *due_at = Some(now + ((now - started_at) * PAUSE_FACTOR).min(PAUSE_MAX));
            latest.send_replace(Some((now, lags)));
        });
        let _ = timeout(WAIT_MAX, task).await;
    }
    let latest = meter.latest.borrow().clone();
    latest.filter(|(at, _)| at.elapsed() < RESULT_AGE_MAX).map(|(_, lags)| lags).unwrap_or_default()
}

/// Returns the log starts and high watermarks of the partitions whose leaders respond.
pub(super) async fn fetch_log_bounds(
    context: &Context,
    partitions: Vec<TopicPartition>,
) -> BTreeMap<TopicPartition, Backlog> {
    // A position beyond the end costs the leader no read.
    let positions =
        leaders::positions_by_leader(partitions.into_iter().map(|id| (id, Offset::MAX)), &context.image());
    let found = leaders::fetch_backlogs(&context.cluster.peers, positions).await;
    found.into_iter().flatten().map(|((id, _), backlog)| (id, backlog)).collect_map()
}

fn measure(context: &Context) -> impl Future<Output = Arc<Measurement>> + use<> {
    let coordinators = context.features.coordinators.clone();
    let peers = context.cluster.peers.clone();
    let image = context.metadata.image();
    let now = context.clock.now().timestamp;
    let is_controller = context.cluster.is_controller();
    async move {
        let letters = {
            let (coordinators, peers, image) = (coordinators.clone(), peers.clone(), Arc::clone(&image));
            // A silent leader then delays the measurement only once.
            spawn(async move { letters::count(&coordinators, &peers, &image, is_controller).await })
        };
        let groups = coordinators.committed_offsets(usize::MAX).await;
        let (positions, groups) = blocking(move || {
            let all = groups.iter().flat_map(|group| &group.offsets).copied();
            let starts = groups.iter().flat_map(|group| &group.uncommitted).map(|id| (*id, Offset::ZERO));
            (leaders::positions_by_leader(all.chain(starts), &image), groups)
        })
        .await;
        let found = leaders::fetch_backlogs(&peers, positions).await;
        let lags =
            blocking(move || summarize(&groups, &found.into_iter().flatten().collect_map(), now)).await;
        Arc::new(Measurement { lags, letters: letters.await.unwrap_or_default() })
    }
}

fn summarize(groups: &[GroupOffsets], backlogs: &Backlogs, now: Timestamp) -> Vec<TopicLag> {
    let mut lags = Vec::new();
    for group in groups {
        let mut topics = BTreeMap::<TopicId, TopicSum>::new();
        for id in &group.uncommitted {
            let is_empty = backlogs.get(&(*id, Offset::ZERO)).is_some_and(|backlog| backlog.records == 0);
            topics.entry(id.topic).or_default().unmeasured += u32::from(!is_empty);
        }

        for position in &group.offsets {
            let TopicSum { is_measured, unmeasured, records, age } =
                topics.entry(position.0.topic).or_default();
            let Some(backlog) = backlogs.get(position) else {
                *unmeasured += 1;
                continue;
            };
            *is_measured = true;
            let unfinished =
                group.shares.get(&position.0).map_or(u64::MAX, |state| state.lag(log_offsets(backlog)));
            *records = records.saturating_add(backlog.records.min(unfinished));
            *age = Duration::from_millis(backlog.age_ms).max(*age);
        }
        let since_commit = Duration::from_millis(now.0.saturating_sub(group.committed_at.0).max(0) as u64);
        lags.extend(topics.into_iter().map(|(topic, TopicSum { is_measured, unmeasured, records, age })| {
            TopicLag {
                group: Arc::clone(&group.group),
                topic,
                is_measured,
                unmeasured,
                records,
                age,
                unattended: (group.members == 0 && records > 0).then(|| age.min(since_commit)),
            }
        }));
    }
    // Abandoned groups have the oldest records, and must not displace the running ones.
    lags.sort_by_key(|lag| (lag.records == 0, lag.unattended > Some(ABANDONED_AFTER), Reverse(lag.age)));
    lags
}

#[cfg(test)]
mod tests {
    use quire_engine::share::{RecordState, ShareState, StateRun};
    use quire_protocol::PartitionIndex;

    use super::*;

    #[test]
    fn partitions_are_summed_and_running_groups_come_first() {
        let topic = TopicId([1; 16]);
        let at = |partition, offset| {
            (TopicPartition { topic, partition: PartitionIndex(partition) }, Offset(offset))
        };
        let backlog = |records, seconds: u64| Backlog {
            is_known: true,
            records,
            age_ms: seconds * 1000,
            high_watermark: 9,
            ..Backlog::default()
        };
        let backlogs = Backlogs::from([
            (at(0, 0), backlog(9, 5000)),
            (at(0, 5), backlog(4, 900)),
            (at(0, 9), backlog(0, 0)),
            (at(1, 0), backlog(2, 30)),
            (at(3, 0), Backlog { log_start: Some(6), ..backlog(3, 10) }),
        ]);
        let group = |name: &str, members, seconds_ago: i64, offsets: &[_]| GroupOffsets {
            group: name.into(),
            members,
            paused_by: None,
            offsets: offsets.to_vec(),
            uncommitted: Vec::new(),
            shares: BTreeMap::new(),
            given_up: BTreeMap::new(),
            committed_at: Timestamp((9000 - seconds_ago) * 1000),
        };
        let share = |name, position: (TopicPartition, Offset)| {
            let run =
                StateRun { first: Offset(5), end: Offset(8), state: RecordState::Finished, deliveries: 0 };
            let state = ShareState { runs: vec![run], ..ShareState::at(position.1) };
            GroupOffsets { shares: [(position.0, state)].into(), ..group(name, 1, 5, &[position]) }
        };
        let groups = [
            group("done", 0, 8000, &[at(0, 9)]),
            group("abandoned", 0, 8000, &[at(0, 0)]),
            group("assigning", 0, 5, &[at(1, 0)]),
            group("offline", 1, 5, &[at(2, 0)]),
            group("slow", 1, 5, &[at(0, 5), at(1, 0), at(2, 0)]),
            share("share", at(0, 5)),
            share("trimmed", at(3, 0)),
        ];
        let lags = summarize(&groups, &backlogs, Timestamp(9_000_000));
        let unmeasured = lags.iter().filter(|lag| lag.unmeasured == 1).map(|lag| &*lag.group);
        assert_eq!(Vec::from_iter(unmeasured), ["slow", "offline"]);
        let shown = lags
            .iter()
            .filter(|lag| lag.is_measured)
            .map(|it| (&*it.group, it.records, it.age.as_secs(), it.unattended.map(|it| it.as_secs())));
        assert_eq!(
            Vec::from_iter(shown),
            [
                ("slow", 6, 900, None),
                ("share", 1, 900, None),
                ("assigning", 2, 30, Some(5)),
                ("trimmed", 1, 10, None),
                ("abandoned", 9, 5000, Some(5000)),
                ("done", 0, 0, None)
            ]
        );
    }
}
