//! The active controller's task that sends the steps of cuts, and runs the product's writer of catalogs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quire_archive::Bucket;
use quire_engine::Time;
use quire_engine::controller::{Image, Request};
use quire_engine::coordination::RequestId;
use quire_engine::restore_point::{Leaderships, PointId, PointPlan, PointSchedule, PointStep};
use quire_engine::transaction::request::{Request as TransactionRequest, Response};
use quire_host::catalog_writer::{CatalogError, CatalogHost, CatalogWriter};
use quire_protocol::backoff::ExponentialBackoff;
use quire_protocol::cut::{Cut, CutNotes, TransactionLinks};
use quire_protocol::{BrokerId, CollectBTree, LeaderEpoch, Offset, Timestamp, TopicPartition};

use super::super::clocks::START_TIMESTAMP;
use super::bucket::{SimBucket, poll_once, wait_for};
use super::{World, violation};
use crate::invariants::Violation;
use crate::network::Node;

/// A step fails after this time. It outlasts a hold that delays a commit.
const STEP_TIME_MAX: Duration = Duration::from_millis(500);
const CATALOG_INTERVAL_MS: i64 = 250;
const RESTORE_WINDOW: Duration = Duration::from_millis(200);
const BACKOFF: ExponentialBackoff =
    ExponentialBackoff { first: Duration::from_millis(20), longest: Duration::from_millis(200) };

/// One term of an active controller.
pub(super) struct Term {
    number: u64,
    host: Arc<Host>,
    writer: LocalBoxFuture<'static, ()>,
    attempt: Option<Attempt>,
    /// `None` until the writer has loaded the catalog.
    schedule: Option<PointSchedule>,
}

struct Attempt {
    id: PointId,
    plan: PointPlan,
    /// The image of the plan.
    image: Arc<Image>,
    notes: Cut,
    links: Vec<TransactionLinks>,
    /// The end of the committed records at the start, in the partitions that cannot lose any.
    committed: BTreeMap<TopicPartition, Offset>,
    step: PointStep,
    undelivered: Leaderships,
    /// The request that the transaction coordinator has not answered.
    awaited: Option<RequestId>,
    until: Time,
    has_failed: bool,
}

struct Host {
    cluster_id: String,
    bucket: Arc<SimBucket>,
    state: Mutex<HostState>,
}

/// The values that the world and the writer exchange at each tick.
#[derive(Default)]
struct HostState {
    metadata: (u64, Arc<Image>),
    now: Timestamp,
    /// Whether the controller leads the quorum, and has applied all committed entries.
    is_confirmed: bool,
    /// The schedule that continues from the loaded catalog, until the world takes it.
    schedule: Option<PointSchedule>,
    uploaded: Vec<Cut>,
    proposals: Vec<Request>,
}

impl Host {
    fn lock(&self) -> MutexGuard<'_, HostState> {
        self.state.lock().expect("a panic ends the run")
    }

    async fn write_catalogs(self: Arc<Host>, term: u64) {
        let mut writer = loop {
            if let Ok(writer) = CatalogWriter::load(&*self, term).await {
                break writer;
            }
        };
        self.lock().schedule = Some(PointSchedule::new(writer.latest_point(), Duration::ZERO, BACKOFF));
        loop {
            let uploaded = std::mem::take(&mut self.lock().uploaded);
            uploaded.into_iter().for_each(|cut| writer.add_point(cut, &*self, false));
            // The next round repeats what has failed.
            let _ = writer.update(&*self).await;
            let due = Timestamp(self.now().0 + CATALOG_INTERVAL_MS);
            wait_for(|| (self.now() >= due || !self.lock().uploaded.is_empty()).then_some(())).await;
        }
    }
}

impl CatalogHost for Host {
    fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    fn bucket(&self) -> Result<&dyn Bucket, CatalogError> {
        Ok(&*self.bucket)
    }

    fn metadata(&self) -> (u64, Arc<Image>) {
        self.lock().metadata.clone()
    }

    fn now(&self) -> Timestamp {
        self.lock().now
    }

    fn restore_window(&self) -> Option<Duration> {
        Some(RESTORE_WINDOW)
    }

    async fn confirm_controller(&self, _: u64) -> Result<(), CatalogError> {
        wait_for(|| self.lock().is_confirmed.then_some(Ok(()))).await
    }

    async fn propose(&self, request: Request) -> Result<(), CatalogError> {
        self.lock().proposals.push(request);
        Ok(())
    }
}

impl World {
    pub(super) fn run_points(&mut self) -> Result<(), Violation> {
        for node in Vec::from_iter(self.controllers.keys().copied()) {
            let (term, controller) = (self.archive.terms.remove(&node), &self.controllers[&node]);
            let Some(number) =
                self.quorum.claimed_term(node).filter(|_| controller.image().archive().is_some())
            else {
                continue;
            };
            let mut term = term.filter(|term| term.number == number).unwrap_or_else(|| {
                let bucket = Arc::clone(&self.archive.bucket);
                let host = Arc::new(Host { cluster_id: self.cluster_id(), bucket, state: Mutex::default() });
                Term {
                    number,
                    writer: Box::pin(Arc::clone(&host).write_catalogs(number)),
                    host,
                    attempt: None,
                    schedule: None,
                }
            });
            self.update_host(node, &mut term.host.lock());
            self.advance_point(&mut term)?;
            poll_once(term.writer.as_mut());
            self.archive.terms.insert(node, term);
        }
        Ok(())
    }

    /// Notes a transaction coordinator's response, if a cut waits for it.
    pub(in super::super) fn on_cut_response(&mut self, id: RequestId, response: Option<&Response>) {
        for attempt in self.archive.terms.values_mut().filter_map(|term| term.attempt.as_mut()) {
            match (attempt.awaited.take_if(|awaited| *awaited == id), response) {
                (Some(_), None) => attempt.has_failed = true,
                (Some(_), Some(Response::Links(links))) => attempt.links.push(links.clone()),
                _ => {}
            }
        }
    }

    pub(super) fn true_time(&self) -> Timestamp {
        Timestamp(START_TIMESTAMP + self.schedule.now().since(Time::ZERO).as_millis() as i64)
    }

    fn update_host(&mut self, node: Node, state: &mut HostState) {
        let controller = &self.controllers[&node];
        state.metadata = (controller.applied as u64, Arc::clone(controller.image()));
        state.now = self.true_time();
        state.is_confirmed = self.quorum.leader() == Some(node)
            && controller.is_active()
            && controller.applied == self.quorum.committed_count();
        state.proposals.drain(..).for_each(|request| self.submit(request));
    }

    fn advance_point(&mut self, term: &mut Term) -> Result<(), Violation> {
        let (_, image) = term.host.metadata();
        let now = self.schedule.now();
        term.schedule = term.schedule.take().or_else(|| term.host.lock().schedule.take());
        let Some(cuts) = &mut term.schedule else { return Ok(()) };
        if term.attempt.is_none() {
            let uploaded = cuts.take_uploaded(&image, now);
            term.host.lock().uploaded.extend(uploaded);
        }
        let Some(mut attempt) = term.attempt.take().or_else(|| self.begin_point(cuts, &image)) else {
            return Ok(());
        };
        self.deliver_steps(&mut attempt)?;
        let is_answered = attempt.undelivered.is_empty() && attempt.awaited.is_none();
        let is_over = is_answered || self.schedule.now() >= attempt.until;
        attempt.has_failed |= is_over && !is_answered;
        let next = match attempt.step {
            _ if !is_over => None,
            PointStep::Release | PointStep::Collect if attempt.has_failed => {
                cuts.give_up(&attempt.plan, now, "a step has failed");
                return Ok(());
            }
            PointStep::Collect if term.host.lock().is_confirmed => {
                return self.finish_point(cuts, attempt, &image);
            }
            _ if attempt.has_failed => Some(PointStep::Release),
            step => PointStep::ALL.into_iter().skip_while(|other| *other != step).nth(1),
        };
        if let Some(step) = next {
            let until = self.schedule.now() + STEP_TIME_MAX;
            attempt =
                Attempt { step, undelivered: attempt.plan.requests(step), awaited: None, until, ..attempt };
        }
        term.attempt = Some(attempt);
        Ok(())
    }

    fn begin_point(&mut self, cuts: &mut PointSchedule, image: &Arc<Image>) -> Option<Attempt> {
        let plan = self.archive.rng.chance(300).then(|| cuts.plan(image, self.schedule.now()))??;
        let durable = self.archived_partitions().into_iter().filter(|id| self.has_one_history(*id));
        let committed = durable.map(|id| (id, Offset(self.invariants.max_high_watermark(id)))).collect_map();
        Some(Attempt {
            id: PointId(self.archive.rng.below(u64::MAX)),
            notes: Cut { time: self.true_time(), ..Cut::default() },
            image: Arc::clone(image),
            links: Vec::new(),
            committed,
            step: PointStep::Hold,
            undelivered: plan.requests(PointStep::Hold),
            plan,
            awaited: None,
            until: self.schedule.now() + STEP_TIME_MAX,
            has_failed: false,
        })
    }

    /// Each broker gets a step at a random time.
    fn deliver_steps(&mut self, attempt: &mut Attempt) -> Result<(), Violation> {
        for (broker, led) in std::mem::take(&mut attempt.undelivered) {
            if self.running_broker(broker).is_none_or(|it| it.is_paused) || self.archive.rng.chance(400) {
                attempt.undelivered.insert(broker, led);
                continue;
            }
            self.log(format_args!("broker {broker}: takes the step {:?} of {:?}", attempt.step, attempt.id));
            for (id, epoch) in led {
                attempt.has_failed |= !self.take_step(attempt, broker, id, epoch)?;
            }
            for (id, cut) in attempt.notes.partitions.iter().filter(|_| attempt.step == PointStep::Collect) {
                let key = (self.process_id(broker), *id);
                self.archive.leaders.get_mut(&key).into_iter().for_each(|led| led.upload.flush(cut.end));
            }
        }
        Ok(())
    }

    /// Returns whether the partition's leader was ready.
    fn take_step(
        &mut self,
        attempt: &mut Attempt,
        broker: BrokerId,
        id: TopicPartition,
        epoch: LeaderEpoch,
    ) -> Result<bool, Violation> {
        let running = self.running_broker(broker).expect("it is awake");
        let request = match attempt.step {
            PointStep::NoteOffsets => {
                let groups = running.active_groups(id, epoch);
                attempt.notes.groups.extend(groups.iter().flat_map(|groups| groups.offsets_for_point()));
                return Ok(groups.is_some());
            }
            PointStep::NoteEnds => {
                let leader = running
                    .partition(id)
                    .filter(|it| it.role().leader_epoch == epoch && it.role().is_settled);
                // A broker with older metadata may still compact beyond the cut.
                let is_archived =
                    running.image().topic(id.topic).is_some_and(|it| running.image().is_archived(it));
                let cut = leader
                    .filter(|it| is_archived && it.is_continuing_archive())
                    .and_then(|it| it.reader().cut());
                attempt.notes.partitions.extend(cut.map(|cut| (id, cut)));
                return Ok(true);
            }
            PointStep::Collect => return Ok(true),
            _ if !running.coordinates_transactions(id, epoch) => return Ok(false),
            PointStep::Hold => TransactionRequest::HoldCommits(attempt.id),
            PointStep::Release => TransactionRequest::ReleaseCommits(attempt.id),
        };
        self.next_request += 1;
        let number = *attempt.awaited.insert(RequestId(self.next_request));
        // The topic has one partition, which coordinates every transactional id.
        self.with_broker(broker, |running, effects| {
            running.on_transaction_request(number, "", request, effects)
        })?;
        Ok(true)
    }

    /// A cut must have every record that was committed before it began.
    fn finish_point(
        &mut self,
        cuts: &mut PointSchedule,
        attempt: Attempt,
        image: &Arc<Image>,
    ) -> Result<(), Violation> {
        let Attempt { plan, image: before, notes, links, committed, .. } = attempt;
        let sent = vec![CutNotes { cut: notes.clone(), links, ..CutNotes::default() }];
        cuts.finish(&plan, [&before, image], (self.schedule.now(), notes.time), sent);
        self.log(format_args!("the controller has taken {notes:?}"));
        // The end of a deposed leader is not used.
        let epoch = |image: &Image, id| image.partition(id).map(|partition| partition.leader_epoch);
        let mut ends = notes.partitions.iter().filter(|(id, _)| epoch(&before, **id) == epoch(image, **id));
        match ends.find(|(id, cut)| self.has_one_history(**id) && committed.get(*id) > Some(&cut.end)) {
            Some((id, cut)) => Err(violation(
                *id,
                format!("a cut ends at {}, after {} was committed", cut.end, committed[id]),
            )),
            None => Ok(()),
        }
    }
}
