//! How closely retention follows its limits, in topics that set no limits of segments.

use std::assert_matches;

use quire_protocol::topic_config::CleanupPolicy;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;

fn kept_for(retention: Duration) -> TopicConfig {
    TopicConfig { retention: Some(retention), ..TopicConfig::default() }
}

fn kept_up_to(bytes: u64) -> TopicConfig {
    TopicConfig { retention_bytes: Some(bytes), ..TopicConfig::default() }
}

impl Rig {
    /// Writes a record of `bytes`, and lets the next check of retention run.
    fn write_and_check(&mut self, bytes: usize) {
        assert_matches!(self.produce_once(&"x".repeat(bytes))[..], [Ok(_)]);
        self.advance_and_run(RETENTION_INTERVAL);
    }

    fn run_checks(&mut self, count: u32) {
        (0..count).for_each(|_| self.advance_and_run(RETENTION_INTERVAL));
    }

    /// Returns the age of the oldest record, in a log that [`Rig::write_and_check`] has filled.
    fn oldest_age(&self) -> Duration {
        let (handle, offsets) = (self.handle(), self.read_offsets());
        let (start, end) = (handle.reader().log_start().0, handle.reader().end_offset().0);
        assert_eq!(offsets, Vec::from_iter(start..end));
        RETENTION_INTERVAL * offsets.len() as u32
    }
}

#[test]
fn records_of_a_quiet_topic_go_in_time_and_leave_few_segments() {
    for cleanup in [CleanupPolicy::Delete, CleanupPolicy::CompactAndDelete] {
        for (retention, delay_max) in [(Duration::from_secs(5), MINUTE), (20 * MINUTE, 2 * MINUTE)] {
            let mut rig = Rig::new(TopicConfig { cleanup, ..kept_for(retention) });
            for written in 1..=300 {
                rig.write_and_check(10);

                let age = rig.oldest_age();
                let is_early = age + RETENTION_INTERVAL <= retention && age < RETENTION_INTERVAL * written;
                assert!(!is_early && age <= retention + delay_max, "{cleanup:?}, {retention:?}: {age:?}");
                assert!(rig.handle().reader().segment_count() <= 4, "{cleanup:?}, {retention:?}");
            }
        }
    }
}

#[test]
fn a_busy_topic_seals_its_segments_in_time_and_copies_none() {
    let mut rig = Rig::new(kept_for(2 * MINUTE));
    for _ in 0..24 {
        rig.write_and_check(600_000);
        assert!(rig.oldest_age() <= 3 * MINUTE);
    }
    assert_eq!(rig.handle().reader().rewrite_count(), 0);
}

#[test]
fn a_lowered_retention_reaches_into_the_open_segment() {
    for is_restarted in [false, true] {
        let mut rig = Rig::new(TopicConfig::default());
        (0..60).for_each(|_| rig.write_and_check(10));
        if is_restarted {
            assert_eq!(rig.close().clean, 1);
            let now = clock_at(rig.now.timestamp);
            rig = Rig::on_disk(rig.disk.clone(), TopicConfig::default());
            rig.now = now;
        }

        rig.apply_and_run(configure(kept_for(2 * MINUTE)));
        (0..4).for_each(|_| rig.write_and_check(10));
        assert!((2 * MINUTE..=3 * MINUTE).contains(&rig.oldest_age()), "{:?}", rig.oldest_age());
    }
}

#[test]
fn a_log_shrinks_to_its_size_whether_the_limit_is_set_before_or_after_the_writes() {
    for first in [kept_up_to(MIB), TopicConfig::default()] {
        let mut rig = Rig::new(first);
        (0..40).for_each(|offset| assert_eq!(rig.produce_once(&"x".repeat(200_000)), [Ok(offset)]));
        rig.apply_and_run(configure(kept_up_to(MIB)));
        rig.run_checks(4);

        let (size, offsets) = (rig.handle().reader().size_bytes(), rig.read_offsets());
        assert!((MIB..=2 * MIB).contains(&size), "{size}");
        let rig = Rig::on_disk(rig.disk.fork(3), kept_up_to(MIB));
        assert_eq!((rig.read_offsets(), offsets.last()), (offsets.clone(), Some(&39)));
    }
}

/// A follower is in the same state when its leader has deleted a part of its oldest segment.
#[test]
fn a_split_drops_the_frames_before_the_log_start() {
    let mut rig = Rig::new(TopicConfig::default());
    (0..20).for_each(|offset| assert_eq!(rig.produce_once(&"x".repeat(200_000)), [Ok(offset)]));
    rig.apply_and_run(Event::Trim { partition: PARTITION, to: Offset(18) });
    rig.apply_and_run(configure(kept_up_to(MIB)));
    rig.run_checks(4);
    assert!(rig.handle().reader().size_bytes() < MIB / 2);

    let rig = Rig::on_disk(rig.disk.fork(3), kept_up_to(MIB));
    assert_eq!(rig.read_offsets(), [18, 19]);
    let has_deleted_since =
        |time| rig.handle().reader().has_deleted_since(Timestamp(time)).expect("it is intact");
    assert_eq!([1, 2].map(has_deleted_since), [Some(true), Some(false)]);
}

#[test]
fn a_split_after_a_jump_of_the_clock_deletes_no_young_record() {
    let mut rig = Rig::new(kept_for(20 * MINUTE));
    (0..6).for_each(|_| rig.write_and_check(10));
    rig.now.timestamp.0 += 3_600_000;
    (0..12).for_each(|_| rig.write_and_check(10));

    assert!(rig.handle().reader().rewrite_count() > 0);
    assert_eq!(rig.handle().reader().log_start(), Offset::ZERO);
}
