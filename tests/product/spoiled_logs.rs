//! Tests the harness: the history of a load of numbered records must show each kind of damage to the checker.

use std::collections::BTreeMap;

use quire_client::Offset;
use quire_tests::load::{SendLog, check_acked_records};

/// Checks a log's offsets and counters. Five records were sent, and the first two were acknowledged at these offsets.
fn report(acknowledged_at: [u64; 2], log: &[(u64, u64)]) -> String {
    let account = SendLog { sent: 5, acknowledged: (0..).zip(acknowledged_at.map(Offset)).collect() };
    let found: BTreeMap<_, _> = log.iter().map(|&(offset, counter)| (Offset(offset), counter)).collect();
    check_acked_records(0, &account, &found).err().map(|error| error.to_string()).unwrap_or_default()
}

#[test]
fn logs_may_repeat_records_and_lack_the_last_unacknowledged_ones() {
    assert_eq!(report([0, 1], &[(0, 0), (1, 1)]), "");
    assert_eq!(report([0, 2], &[(0, 0), (1, 1), (2, 1), (3, 2), (4, 3)]), "");
}

#[test]
fn each_kind_of_damage_is_reported() {
    let cases: [(_, _, &[_]); _] = [
        ("skips", [1, 2], &[(1, 0), (2, 1)]),
        ("skips", [0, 1], &[(0, 0), (1, 1), (3, 2)]),
        ("phantoms", [0, 1], &[(0, 0), (1, 1), (2, 5)]),
        ("unseen", [0, 1], &[(0, 0)]),
        ("unseen", [0, 1], &[(0, 0), (1, 1), (2, 3)]),
        ("unseen", [0, 2], &[(0, 0), (1, 1)]),
        ("lost writes", [0, 1], &[(0, 0), (2, 1), (3, 2)]),
        ("inconsistent offsets", [0, 1], &[(0, 0), (1, 0), (2, 1)]),
        ("non-monotonic sends", [2, 1], &[(0, 0), (1, 1), (2, 0)]),
        ("non-monotonic sends", [1, 2], &[(0, 1), (1, 0), (2, 1)]),
    ];
    for (property, acknowledged_at, log) in cases {
        let report = report(acknowledged_at, log);
        assert!(report.contains(&format!("\n{property}: ")), "{log:?} must fail {property}: {report}");
    }
}
