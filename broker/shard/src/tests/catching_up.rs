//! The credit that a follower grants, and the catch-up rate limit of out-of-sync replicas.

use bytes::Bytes;
use quire_protocol::replicate::{FollowerMessage, LeaderMessage};

use super::suspects::{OTHER, last_follow, two_replicas};
use super::*;
use crate::follower::credit::CreditWindow;

const BYTES_PER_SECOND: u64 = 100_000;

/// Returns all credit that a follower owes after it has appended these bytes at once: the bytes, and a window of four times as many.
fn credit_after(appended: u64) -> u64 {
    appended + 4 * appended
}

fn throttled_config() -> TopicConfig {
    TopicConfig { catch_up_bytes_per_second: Some(BYTES_PER_SECOND), ..TopicConfig::default() }
}

/// Returns a leader's frames, of about 50 kB each.
fn leader_frames(count: usize) -> Vec<Bytes> {
    let mut rig = Rig::new(TopicConfig::default());
    let stream = Stream::new(Acks::All);
    for _ in 0..count {
        rig.produce_and_run(&stream, &"x".repeat(50_000));
    }
    let slice = rig.handle().reader().read(Offset::ZERO, usize::MAX, Offset(count as u64), Residency::Any);
    let mut frames = Vec::new();
    for mut rest in slice.expect("all is there").frames {
        while !rest.is_empty() {
            frames.push(rest.split_to(FrameHeader::parse(&rest).expect("whole frames").frame_len()));
        }
    }
    frames
}

struct Follower {
    rig: Rig,
    uplink: Arc<Uplink>,
    slot: u32,
}

impl Follower {
    /// Starts an empty follower that its leader has accepted, with no credit granted yet.
    fn start(config: TopicConfig) -> Follower {
        let mut rig = Rig::unopened(SimDisk::new(2), config.clone(), LeaderEpoch(1));
        rig.shared.configure(Arc::new(two_replicas(Some(OTHER), 1, false)), Arc::new(config));
        rig.open();
        let uplink = rig.shard.take_outgoing().into_iter().find_map(|outgoing| match outgoing {
            Outgoing::Connect(uplink) => Some(uplink),
            _ => None,
        });
        let uplink = uplink.expect("it follows");
        rig.apply(Event::LinkUp { leader: OTHER });
        let follow = last_follow(&uplink).expect("it asks");
        assert_eq!(follow.credit, 0, "the initial credit is rate limited too");
        let slot = follow.slot;
        let mut follower = Follower { rig, uplink, slot };
        let from = Offset::ZERO;
        let high_watermark = Offset::ZERO;
        let log_start = Offset::ZERO;
        follower
            .on_leader_message(LeaderMessage::Accepted { slot, from, high_watermark, log_start }, Vec::new());
        follower
    }

    fn on_leader_message(&mut self, message: LeaderMessage, frames: Vec<Bytes>) {
        self.rig.apply_and_run(Event::FromLeader { leader: OTHER, message, frames: checked(&frames) });
    }

    /// Delivers frames from the leader, and returns their size.
    fn fetch(&mut self, frames: &[Bytes]) -> u64 {
        let bytes: usize = frames.iter().map(Bytes::len).sum();
        let high_watermark = Offset::ZERO;
        let log_start = Offset::ZERO;
        let slot = self.slot;
        let length = bytes as u32;
        self.on_leader_message(
            LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp: None },
            frames.to_vec(),
        );
        bytes as u64
    }

    /// Returns the credit granted to the leader since the last call.
    fn take_granted_credit(&self) -> u64 {
        let credit = |message| match message {
            FollowerMessage::Progress(vector) => vector.iter().map(|entry| u64::from(entry.credit)).sum(),
            _ => 0,
        };
        self.uplink.take().into_iter().map(credit).sum()
    }

    fn configure(&mut self, is_counted: bool, config: TopicConfig) {
        let assignment = Arc::new(two_replicas(Some(OTHER), 1, is_counted));
        self.rig.apply(Event::Configure { partition: PARTITION, assignment, config: Arc::new(config) });
        self.rig.run_all();
    }
}

#[test]
fn catch_up_obeys_the_rate_limit() {
    let frames = leader_frames(8);
    let mut follower = Follower::start(throttled_config());
    let began = follower.rig.now.time;
    let sent = credit_after(follower.fetch(&frames));
    let mut granted = follower.take_granted_credit();
    let mut rounds = 0;
    assert_eq!(granted, 0, "nothing is earned yet");
    while granted < sent {
        let due = follower.rig.shard.deadline().expect("it waits to go on");
        assert!(due > follower.rig.now.time, "the shard would spin");
        follower.rig.advance(due.since(follower.rig.now.time));
        follower.rig.run_round([]);
        follower.rig.run_all();
        granted += follower.take_granted_credit();
        rounds += 1;
        let earned = follower.rig.now.time.since(began).as_micros() as u64 * BYTES_PER_SECOND / 1_000_000;
        assert!(granted <= earned + 1, "{granted} bytes where {earned} are earned");
    }
    let took = follower.rig.now.time.since(began);
    let expected = Duration::from_micros(sent * 1_000_000 / BYTES_PER_SECOND);
    assert!(took >= expected && took < expected + Duration::from_millis(200), "{took:?} for {sent} bytes");
    assert!(rounds <= 2 * (sent / (BYTES_PER_SECOND / 10)), "{rounds} credit messages");
}

#[test]
fn in_sync_or_unlimited_follower_grants_credit_at_once() {
    let frames = leader_frames(9);
    for (is_counted, config) in [(true, throttled_config()), (false, TopicConfig::default())] {
        let mut follower = Follower::start(throttled_config());
        let sent = follower.fetch(&frames[..8]);
        assert_eq!(follower.take_granted_credit(), 0);
        follower.configure(is_counted, config);
        let sent = sent + follower.fetch(&frames[8..]);
        assert_eq!(follower.take_granted_credit(), credit_after(sent));
    }
}

#[test]
fn the_lower_of_the_throttle_and_the_topics_rate_applies() {
    for (throttle, expected) in [(10_000, 10_000), (10 * BYTES_PER_SECOND, BYTES_PER_SECOND), (0, 1)] {
        let mut follower = Follower::start(throttled_config());
        // The smallest window is less than a second's worth.
        follower.fetch(&leader_frames(2));
        let assignment =
            Arc::new(Assignment { throttle: Some(throttle), ..two_replicas(Some(OTHER), 1, false) });
        let config = Arc::new(throttled_config());
        follower.rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config });
        // The first round earns nothing, and the second one a second's worth.
        for pause in [Duration::ZERO, Duration::from_secs(1)] {
            follower.rig.advance(pause);
            follower.rig.run_round([]);
            follower.rig.run_all();
        }
        assert_eq!(follower.take_granted_credit(), expected, "{throttle}");
    }
}

#[test]
fn an_idle_follower_sends_a_new_request_to_give_up_a_window_that_the_pool_needs() {
    let frames = leader_frames(8);
    for is_pool_short in [false, true] {
        let mut follower = Follower::start(throttled_config());
        follower.configure(true, TopicConfig::default());
        let appended = follower.fetch(&frames);
        assert_eq!(follower.take_granted_credit(), credit_after(appended));

        let mut others = Vec::new();
        for _ in 0..if is_pool_short { 30 } else { 0 } {
            let mut window = CreditWindow::new(Arc::clone(&follower.rig.shard.replication.credit_pool));
            window.on_appended(follower.rig.now.time, limits::FETCH_CREDIT_BYTES_MAX);
            others.push(window);
        }
        follower.rig.advance(RETENTION_INTERVAL + Duration::from_secs(2));
        follower.rig.run_round([]);

        let asked = last_follow(&follower.uplink).map(|follow| (follow.end, follow.credit as usize));
        assert_eq!(asked, is_pool_short.then_some((Offset(8), limits::FETCH_CREDIT_BYTES_MIN)));
    }
}

/// Otherwise the deleted records would return when the replica leads.
#[test]
fn a_replica_that_missed_a_trim_reports_once_it_has_stored_the_log_start() {
    for (is_in_sync, is_disk_stuck) in [(false, false), (false, true), (true, false)] {
        let mut follower = Follower::start(throttled_config());
        follower.configure(is_in_sync, TopicConfig::default());
        follower.fetch(&leader_frames(2));
        let Follower { mut rig, uplink, .. } = follower;
        let has_reported = || uplink.take().iter().any(|it| matches!(it, FollowerMessage::Progress(_)));
        rig.apply(Event::LinkUp { leader: OTHER });
        let slot = last_follow(&uplink).expect("it asks").slot;
        let end = Offset(2);
        let message = LeaderMessage::Accepted { slot, from: end, high_watermark: end, log_start: Offset(1) };
        rig.apply(Event::FromLeader { leader: OTHER, message, frames: FetchedFrames(Vec::new()) });
        assert_eq!(has_reported(), is_in_sync, "commits wait only for a replica that is in sync");
        if is_disk_stuck {
            rig.advance(limits::LOG_START_WAIT_MAX);
            rig.run_round([]);
        } else {
            rig.run_all();
            assert_eq!(rig.handle().reader().log_start(), Offset(1));
        }
        assert_eq!(has_reported(), !is_in_sync);
    }
}

#[test]
fn copied_records_keep_their_age_if_the_replica_leads_before_its_next_check() {
    let frames = leader_frames(2);
    let mut follower = Follower::start(throttled_config());
    follower.rig.now.timestamp.0 += 8 * 24 * 3_600_000;
    follower.fetch(&frames);

    let assignment = Arc::new(Assignment::alone(BrokerId(0), LeaderEpoch(2)));
    follower.rig.apply_and_run(Event::Configure { partition: PARTITION, assignment, config: Arc::default() });
    (0..4).for_each(|_| follower.rig.advance_and_run(RETENTION_INTERVAL));
    assert_eq!(follower.rig.handle().reader().log_start(), Offset(2));
}

#[test]
fn a_follower_stores_the_lowest_timestamp_that_its_leader_announces() {
    let mut follower = Follower::start(throttled_config());
    let frames = leader_frames(1);
    let (slot, length, lowest_timestamp) = (follower.slot, frames[0].len() as u32, Some(Timestamp(-7)));
    let (high_watermark, log_start) = (Offset::ZERO, Offset::ZERO);
    follower.on_leader_message(
        LeaderMessage::Frames { slot, length, high_watermark, log_start, lowest_timestamp },
        frames,
    );
    assert_eq!(follower.rig.handle().reader().lowest_timestamp(Offset(0)..Offset(1)), lowest_timestamp);
}
