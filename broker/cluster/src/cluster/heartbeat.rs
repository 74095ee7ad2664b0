//! Both ends of the heartbeats to the active controller. They run on the control runtime, so that load cannot delay them.

use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use quire_base::RESOLVED_TARGET;
use quire_engine::Time;
use quire_engine::controller::brokers::clocks::ClockStatus;
use quire_engine::controller::brokers::slowness::{Pace, Slowness};
use quire_host::clock::{Clock, ClockSkew, Now, SystemClock};
use quire_host::metadata_log::Metadata;
use quire_peers::peers::{Peers, request_kind};
use quire_protocol::rpc::peer::{
    self, ClockState, HeartbeatRequest, HeartbeatResponse, KnownBroker, request, response,
};
use quire_protocol::sync::lock;
use quire_protocol::{BrokerId, Timestamp};
use quire_shard::{DiskHealth, WriteBlocker};
use tokio::sync::watch;
use tokio::time::Instant;

use super::lease::{Grant, LeaseStatus, MetadataLease};
use super::session::{HeartbeatSchedule, Outcome, SessionStatus};
use super::slowness::{decode_pace, decode_times, encode_pace, encode_times};
use super::unreachable::OneWayLinks;
use crate::raft::{Heartbeat, HeartbeatOutcome, RaftMetadata};

pub(super) struct Heartbeats {
    pub(super) metadata: RaftMetadata,
    pub(super) peers: Peers,
    pub(super) interval: Duration,
    pub(super) session: Duration,
    /// The broker epoch to send; `None` before the broker has registered.
    pub(super) registration: watch::Receiver<Option<u64>>,
    /// The controller compares this clock with those of the other brokers.
    pub(super) clock: SystemClock,
}

/// A handle to observe and control the heartbeat task.
#[derive(Debug, Clone)]
pub(super) struct HeartbeatHandle {
    shared: Arc<HeartbeatState>,
}

#[derive(Debug)]
struct HeartbeatState {
    wants_drain: watch::Sender<bool>,
    status: watch::Sender<SessionStatus>,
    /// The last broker epoch that the controller reported as stale.
    stale: watch::Sender<Option<u64>>,
    has_session: watch::Sender<bool>,
    lease: RwLock<MetadataLease>,
    /// When the session expired, if it has.
    expired_at: watch::Sender<Option<Instant>>,
    /// Whether the broker's removal is known and logged.
    is_removed: watch::Sender<bool>,
    /// Whether the broker can write records; set once its shards are started.
    health: OnceLock<Arc<DiskHealth>>,
    /// The last figures by which a controller has found the broker slow, while it is.
    slowness: Mutex<Option<Slowness>>,
}

impl HeartbeatHandle {
    pub(super) fn new() -> HeartbeatHandle {
        let fenced = SessionStatus { is_fenced: true, may_stop: false };
        let shared = HeartbeatState {
            wants_drain: watch::Sender::new(false),
            status: watch::Sender::new(fenced),
            stale: watch::Sender::new(None),
            has_session: watch::Sender::new(true),
            lease: RwLock::default(),
            expired_at: watch::Sender::new(None),
            is_removed: watch::Sender::new(false),
            health: OnceLock::new(),
            slowness: Mutex::new(None),
        };
        HeartbeatHandle { shared: Arc::new(shared) }
    }

    /// Makes heartbeats report whether the broker can write records.
    pub(super) fn set_disk_health(&self, health: Arc<DiskHealth>) {
        self.shared.health.set(health).expect("the shards are started once");
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.shared.health.get().is_some_and(|health| health.is_hung())
    }

    pub(super) fn slowness(&self) -> Option<Slowness> {
        *lock(&self.shared.slowness)
    }

    /// Requests a controlled shutdown, and returns once the controller allows the broker to stop.
    pub(super) async fn drain(&self) {
        self.shared.wants_drain.send_replace(true);
        let _ = self.shared.status.subscribe().wait_for(|status| status.may_stop).await;
    }

    /// Watches whether the broker has started to shut down.
    pub(super) fn watch_drain(&self) -> watch::Receiver<bool> {
        self.shared.wants_drain.subscribe()
    }

    /// Watches whether the broker has a session. It ends when no heartbeat was accepted within the session timeout, or when the metadata
    /// fall behind while the disk hangs. It resumes only once the metadata have caught up. It changes between heartbeats, so it can be
    /// late; [`Self::lease_status`] is exact.
    pub(super) fn watch_session(&self) -> watch::Receiver<bool> {
        self.shared.has_session.subscribe()
    }

    /// Returns whether the metadata are current at this moment.
    pub(super) fn lease_status(&self, metadata: &RaftMetadata) -> LeaseStatus {
        let applied = *metadata.applied().borrow();
        self.shared.lease.read().expect("the lock is not poisoned").status(Instant::now(), applied)
    }

    /// Returns how long ago the session expired; zero if it has not.
    pub(super) fn expired_for(&self) -> Duration {
        self.shared.expired_at.borrow().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Whether this broker is known to be removed.
    pub(super) fn is_removed(&self) -> bool {
        *self.shared.is_removed.borrow()
    }

    /// Returns once this broker is known to be removed.
    pub(super) async fn wait_until_removed(&self) {
        let _ = self.shared.is_removed.subscribe().wait_for(|is_removed| *is_removed).await;
    }

    /// Records the removal, and logs it once.
    pub(super) fn mark_removed(&self) {
        if !self.shared.is_removed.send_replace(true) {
            tracing::error!("this broker was removed from the cluster and serves nothing: stop it");
        }
    }

    pub(super) async fn wait_until_unfenced(&self) {
        let _ = self.shared.status.subscribe().wait_for(|status| !status.is_fenced).await;
    }

    /// Waits until the controller reports the current broker epoch as stale.
    pub(super) async fn wait_for_stale_epoch(&self, registration: &watch::Sender<Option<u64>>) {
        let mut stale = self.shared.stale.subscribe();
        // This cannot fail: the handle owns the sender.
        let _ = stale.wait_for(|stale| stale.is_some() && *stale == *registration.borrow()).await;
        self.shared.stale.send_replace(None);
    }

    /// Records that the controller rejected this broker epoch as stale.
    pub(super) fn mark_epoch_stale(&self, registration: u64) {
        self.shared.stale.send_replace(Some(registration));
    }
}

/// Sends heartbeats until the task is aborted.
pub(super) async fn run(heartbeats: Heartbeats, handle: HeartbeatHandle) {
    let origin = Instant::now();
    let now = || Time::after_origin(origin.elapsed());
    let mut registration = heartbeats.registration.clone();
    let mut drain = handle.shared.wants_drain.subscribe();
    if registration.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut schedule = HeartbeatSchedule::new(now(), heartbeats.interval, heartbeats.session);
    let mut has_expired = false;
    let mut write_blocker = None;
    loop {
        let due = schedule.deadline().expect("none is under way here");
        tokio::select! {
            () = tokio::time::sleep_until(origin + due.since(Time::ZERO)) => {}
            changed = drain.changed() => match changed {
                Ok(()) => schedule.send_now(now()),
                Err(_) => return,
            },
        }
        let sent = now();
        if !schedule.try_start(sent) {
            continue;
        }
        let wants_drain = *drain.borrow_and_update();
        let health = handle.shared.health.get();
        let before = std::mem::replace(&mut write_blocker, health.and_then(|health| health.write_blocker()));
        if write_blocker != before {
            log_write_blocker(write_blocker);
        }
        let local = LocalState { wants_drain, cannot_write: write_blocker.is_some() };
        let outcome = heartbeats.send(schedule.response_timeout(), local, &handle).await;
        schedule.on_outcome(now(), sent, outcome);
        handle.shared.status.send_if_modified(|shown| {
            let is_news = *shown != schedule.status();
            *shown = schedule.status();
            is_news
        });
        let lease = handle.lease_status(&heartbeats.metadata);
        // A hung disk can stop the metadata log, and the broker then never learns of its successors.
        let is_metadata_stuck = lease == LeaseStatus::Behind && handle.is_disk_hung();
        let is_changed = match has_expired {
            true => lease == LeaseStatus::Current,
            false => schedule.has_expired(now()) || is_metadata_stuck,
        };
        if is_changed {
            has_expired = !has_expired;
            handle.shared.has_session.send_replace(!has_expired);
            handle.shared.expired_at.send_replace(has_expired.then(Instant::now));
            match has_expired {
                _ if handle.is_removed() => {}
                true if is_metadata_stuck => {
                    tracing::warn!("this broker gets no metadata while its disk hangs")
                }
                true => tracing::warn!(
                    session = ?heartbeats.session,
                    "no heartbeat of this broker is answered: it may be fenced; it still serves the records that it has"
                ),
                false => tracing::info!(target: RESOLVED_TARGET, "heartbeats of this broker are answered"),
            }
        }
    }
}

/// The broker's own state, as sent in a heartbeat.
#[derive(Debug, Clone, Copy)]
struct LocalState {
    wants_drain: bool,
    cannot_write: bool,
}

fn log_write_blocker(write_blocker: Option<WriteBlocker>) {
    match write_blocker {
        Some(why) => tracing::error!(
            %why, "this broker cannot write records: other in-sync replicas lead its partitions until it can"
        ),
        None => tracing::info!(target: RESOLVED_TARGET, "this broker can write records again"),
    }
}

impl Heartbeats {
    /// Applies the controller's verdict on this broker's wall clock.
    fn on_clock_verdict(&self, shown: Now, reply: peer::ClockVerdict) {
        let verdict = match reply.state() {
            ClockState::Pending => ClockStatus::Pending,
            ClockState::Uncompared => ClockStatus::Uncompared,
            ClockState::Alone => ClockStatus::Alone,
            ClockState::Right => ClockStatus::Right,
            ClockState::Wrong => ClockStatus::Wrong { ahead_ms: reply.ahead_ms },
        };
        let was_wrong = self.clock.wrong_by_ms().is_some();
        self.clock.on_skew_check(shown, verdict);
        match self.clock.wrong_by_ms() {
            Some(ahead_ms) if !was_wrong => tracing::error!(
                wrong_by = %ClockSkew(ahead_ms),
                "this broker's wall clock differs from the other brokers' clocks: until it is right, this broker leads only \
                 partitions that no other broker can lead, and deletes no records for their age; check NTP on this machine"
            ),
            None if was_wrong => {
                tracing::info!(target: RESOLVED_TARGET, "this broker's wall clock agrees with the others again")
            }
            _ => {}
        }
    }

    async fn send(&self, response_timeout: Duration, local: LocalState, handle: &HeartbeatHandle) -> Outcome {
        let Some(epoch) = *self.registration.borrow() else { return Outcome::Lost };
        let quorum = self.metadata.quorum();
        let Some(controller) = self.metadata.newest_controller(&quorum) else {
            return Outcome::NotController;
        };
        let shown = self.clock.now();
        let lease_end = self.lease_end();
        let beat = HeartbeatRequest {
            broker_epoch: epoch,
            applied: quorum.applied,
            wants_drain: local.wants_drain,
            cannot_write: local.cannot_write,
            wall_clock: Some(shown.wall.0),
            starting: None,
            times: handle.shared.health.get().map(|health| encode_times(health.take_times())),
        };
        let body = request::Body::Heartbeat(beat);
        let reply = match self.peers.call(controller, body, response_timeout).await {
            Ok(response::Body::Heartbeat(reply)) => reply,
            Ok(_) => return Outcome::Lost,
            Err(error) => {
                tracing::debug!(%error, "a heartbeat was lost");
                return Outcome::Lost;
            }
        };
        if reply.is_elsewhere {
            return Outcome::NotController;
        }
        // The session then expires on this side, so that the broker sends clients away from the partitions that others have taken over.
        if reply.is_unreachable {
            return Outcome::Lost;
        }
        if reply.is_removed {
            handle.mark_removed();
        }
        if reply.is_stale {
            handle.mark_epoch_stale(epoch);
            return Outcome::Lost;
        }
        self.on_clock_verdict(shown, reply.clock.unwrap_or_default());
        match decode_pace(reply.slow.as_ref()) {
            Pace::Normal => *lock(&handle.shared.slowness) = None,
            Pace::Slow(None) => {}
            Pace::Slow(figures) => *lock(&handle.shared.slowness) = figures,
        }
        let applied = *self.metadata.applied().borrow();
        let grant = Grant { until: lease_end, entries: reply.applied() };
        handle.shared.lease.write().expect("the lock is not poisoned").extend(Instant::now(), applied, grant);
        Outcome::Accepted(SessionStatus { is_fenced: reply.is_fenced, may_stop: reply.may_stop })
    }

    /// Returns the earliest time at which a controller may fence this broker, if it accepts a heartbeat that is sent now.
    ///
    /// A controller that is cut off accepts its own heartbeats for a while. Its successor counts the session from their last contact, and
    /// can fence it as soon as it is elected.
    fn lease_end(&self) -> Instant {
        let now = Instant::now();
        let timing = self.metadata.timing();
        let until_replaced = self.session.max(timing.election_max + timing.election_min);
        let silent_for = self.metadata.quorum_silent_for().unwrap_or_default();
        now + self.session.min(until_replaced.saturating_sub(silent_for))
    }
}

/// Passes the heartbeats of all brokers to this broker's controller.
pub(super) fn serve(peers: &Peers, metadata: RaftMetadata) {
    let state = (metadata, peers.clone(), Arc::new(Mutex::new(OneWayLinks::default())));
    peers.register(request_kind!(Heartbeat), state, |(metadata, peers, links), from, request| async move {
        let is_unreachable = lock(&links).on_heartbeat(Instant::now(), from, peers.fails_to_reach(from));
        response::Body::Heartbeat(handle_heartbeat(&metadata, from, request, is_unreachable).await)
    });
}

async fn handle_heartbeat(
    metadata: &RaftMetadata,
    from: BrokerId,
    request: HeartbeatRequest,
    is_unreachable: bool,
) -> HeartbeatResponse {
    if metadata.image().is_broker_removed(from) {
        return HeartbeatResponse { is_removed: true, is_stale: true, ..HeartbeatResponse::default() };
    }
    let HeartbeatRequest { broker_epoch, applied, wants_drain, cannot_write, wall_clock, starting, times } =
        request;
    if let Some(starting) = starting {
        let port = u16::try_from(starting.port).unwrap_or_default();
        let known = metadata.known_broker(from, (&starting.host, port)).map(|known| KnownBroker {
            served_at: known.served_at.unwrap_or_default(),
            node: known.node,
            entries: known.entries,
        });
        let controller = metadata.quorum().leader.map(|(_, broker)| broker.0);
        return HeartbeatResponse {
            is_elsewhere: known.is_none(),
            controller_id: controller.filter(|id| *id != from.0).unwrap_or_default(),
            known,
            ..HeartbeatResponse::default()
        };
    }
    let wall = Timestamp(wall_clock.unwrap_or_default());
    let heartbeat = Heartbeat {
        broker: from,
        epoch: broker_epoch,
        applied,
        wants_drain,
        cannot_write,
        is_unreachable,
        wall,
    };
    match metadata.heartbeat(heartbeat, &times.map(decode_times).unwrap_or_default()).await {
        HeartbeatOutcome::Accepted { is_fenced, may_stop, clock, pace } => HeartbeatResponse {
            slow: encode_pace(pace),
            is_fenced,
            may_stop,
            is_unreachable,
            clock: Some(encode_clock_verdict(clock)),
            applied: Some(*metadata.applied().borrow()),
            ..HeartbeatResponse::default()
        },
        HeartbeatOutcome::Stale => HeartbeatResponse { is_stale: true, ..HeartbeatResponse::default() },
        HeartbeatOutcome::NotController(controller) => HeartbeatResponse {
            is_elsewhere: true,
            controller_id: controller.map_or(0, |broker| broker.0),
            ..HeartbeatResponse::default()
        },
    }
}

fn encode_clock_verdict(clock: ClockStatus) -> peer::ClockVerdict {
    let (state, ahead_ms) = match clock {
        ClockStatus::Pending => (ClockState::Pending, 0),
        ClockStatus::Uncompared => (ClockState::Uncompared, 0),
        ClockStatus::Alone => (ClockState::Alone, 0),
        ClockStatus::Right => (ClockState::Right, 0),
        ClockStatus::Wrong { ahead_ms } => (ClockState::Wrong, ahead_ms),
    };
    peer::ClockVerdict { state: state.into(), ahead_ms }
}
