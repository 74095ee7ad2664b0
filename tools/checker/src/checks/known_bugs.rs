//! A correct history of applications, and each known kind of bug as an edit of that history.
//!
//! The topics are `i` (input), `o` (its copy), `t` (transactions), `c` (compacted), `e` (expiring), `k` (conditional appends) and
//! `r` (records that may repeat). Process 20 is a reader, 30 a group with the members 31 and 32, and 41 and 42 read two replicas.

use std::collections::BTreeSet;

use super::Property::{self, *};
use super::{CheckReport, check_text};
use crate::history::Operation;

/// Each line has the time in seconds, the process, the kind and the action.
const CORRECT: &str = "\
0 0 info layout o-0 gaps
0 0 info layout t-0 gaps
0 0 info layout e-0 gaps
0 0 info layout c-0 compacted
0 0 info must-copy i o
0 20 info must-read t-0 0
0 30 info must-read i-0 0
1 1 invoke send i-0 1:0 in-order
1 1 invoke send i-0 1:1 in-order
1 1 ok send i-0 1:0 at 0
1 1 info send i-0 1:1
1 1 invoke send e-0 1:2 in-order
1 1 invoke send e-0 1:3 in-order
1 1 invoke send e-0 1:4 in-order
1 1 invoke send e-0 1:5 in-order
1 1 ok send e-0 1:2
1 1 ok send e-0 1:3 at 1
1 1 ok send e-0 1:4 at 2
1 1 ok send e-0 1:5 at 3
2 2 invoke send t-0 2:1 in 2:0
2 2 invoke send c-0 2:2 key 1 in 2:0
2 2 invoke send c-0 2:3 key 2 in 2:0
2 2 ok send t-0 2:1 at 0
2 2 ok send c-0 2:2 at 0
2 2 ok send c-0 2:3 at 1
2 2 invoke commit 2:0
2 2 ok end 2:0 committed
3 2 invoke send t-0 2:5 in 2:4
3 2 invoke send c-0 2:6 key 1 in 2:4
3 2 ok send t-0 2:5 at 2
3 2 ok send c-0 2:6 at 3
3 2 invoke commit 2:4
3 2 fail end 2:4 aborted
4 2 invoke send t-0 2:8 in 2:7
4 2 invoke send t-0 2:9 in 2:7
4 2 invoke send c-0 2:10 key 1 in 2:7
4 2 invoke send c-0 2:11 key 2 in 2:7 tombstone
4 2 ok send t-0 2:8 at 4
4 2 ok send c-0 2:10 at 5
4 2 ok send c-0 2:11 at 6
4 2 invoke commit 2:7
5 2 invoke send t-0 2:13 in 2:12
5 2 ok send t-0 2:13 at 7
5 2 invoke send t-0 2:15 in 2:14
5 2 ok send t-0 2:15 at 9
5 2 invoke commit 2:14
6 20 ok poll live t-0 0=2:1 4=2:8 5=2:9
6 31 info assigned i-0 30
6 31 ok delivered i-0 30 0=1:0
6 31 ok committed i-0 30 1
6 31 ok delivered i-0 30 1=1:1
7 32 info assigned i-0 30
7 32 ok delivered i-0 30 1=1:1
7 3 invoke send o-0 3:1 in 3:0 copies 1:0
7 3 fail end 3:0 aborted
7 3 invoke send o-0 3:3 in 3:2 copies 1:0 in-order
7 3 invoke send o-0 3:4 in 3:2 copies 1:1 in-order
7 3 invoke commit 3:2
7 3 ok end 3:2 committed
8 4 invoke send k-0 4:0 key 1 expects none
8 4 ok send k-0 4:0 at 0
8 5 invoke send k-0 5:0 key 1 expects none
8 5 fail conflict 5:0 0
9 4 invoke send k-0 4:1 key 1 expects 0
9 4 ok send k-0 4:1 at 1
12 5 invoke get k-0 1
15 5 ok got k-0 0=4:0
16 5 invoke get k-0 1
16 5 ok got k-0 1=4:1
17 6 invoke send r-0 6:0 in-order may-repeat
17 6 invoke send r-0 6:1 in-order may-repeat
17 6 invoke send r-0 6:2 may-repeat
17 6 ok send r-0 6:0 at 1
17 6 ok send r-0 6:1 at 3
17 6 ok send r-0 6:2
20 41 info must-read t-0 0
20 41 info must-read c-0 0
20 41 info must-read e-0 2
20 41 info must-read k-0 0
20 41 ok poll final i-0 0=1:0 1=1:1
20 41 ok poll final o-0 2=3:3 3=3:4
20 41 ok poll final t-0 0=2:1 4=2:8 5=2:9
20 41 ok poll final c-0 0=2:2 1=2:3 5=2:10 6=2:11
20 41 ok poll final e-0 2=1:4 3=1:5
20 41 ok poll final k-0 0=4:0 1=4:1
20 41 ok poll final r-0 0=6:0 1=6:0 2=6:1 3=6:1
20 41 ok poll final r-1 0=6:2
21 42 info must-read t-0 0
21 42 info must-read c-0 0
21 42 info must-read e-0 3
21 42 info must-read k-0 0
21 42 ok poll final t-0 0=2:1 4=2:8 5=2:9
21 42 ok poll final c-0 5=2:10
21 42 ok poll final e-0 3=1:5
21 42 ok poll final k-0 0=4:0 1=4:1
22 0 info log-start e-0 3";

/// A description, a text of the correct history, the replacement of all its occurrences, and the properties that must then fail.
type Bug = (&'static str, &'static str, &'static str, &'static [Property]);

#[rustfmt::skip]
const BUGS: &[Bug] = &[
    // Logs
    ("one replica loses a record", "42 ok poll final t-0 0=2:1", "42 ok poll final t-0", &[MissedRecords]),
    ("one replica loses its last record", "42 ok poll final e-0 3=1:5", "42 ok poll final e-0", &[MissedRecords]),
    ("one replica loses a record that another has expired", "e-0 2=1:4", "e-0", &[MissedRecords]),
    ("all replicas lose a record that was read", "final i-0 0=1:0 1=1:1", "final i-0 0=1:0", &[LostWrites]),
    ("a record is stored twice", "3=3:4", "3=3:4 4=3:4", &[Duplicates]),
    ("a record is not at its acknowledged offset", "2:10 at 5", "2:10 at 4", &[Duplicates]),
    ("unacknowledged records swap", "2=3:3 3=3:4", "2=3:4 3=3:3", &[NonMonotonicSends]),
    ("two reads differ at one offset", "32 ok delivered i-0 30 1=1:1", "32 ok delivered i-0 30 1=1:0", &[InconsistentOffsets, Duplicates]),
    ("a record was never sent", "3=3:4", "3=3:4 4=9:9", &[Phantoms]),
    ("a record is in another partition", "r-1 0=6:2", "r-1 0=6:2 1=1:0", &[Phantoms]),
    // Transactions
    ("an aborted record is read", "live t-0 0=2:1", "live t-0 0=2:1 2=2:5", &[AbortedReads]),
    ("a record is read without a commit", "live t-0 0=2:1 4=2:8 5=2:9", "live t-0 0=2:1 4=2:8 5=2:9 7=2:13", &[AbortedReads]),
    ("a commit with an unknown outcome is torn", " 5=2:9", "", &[TornTransactions]),
    ("a confirmed commit is lost", "5 2 invoke commit 2:14", "5 2 ok end 2:14 committed", &[Unseen, MissedRecords]),
    ("a commit is read, and then lost", "live t-0 0=2:1 4=2:8 5=2:9", "live t-0 0=2:1 4=2:8 5=2:9 9=2:15", &[LostWrites, MissedRecords]),
    // Compaction
    ("a deleted key returns", "42 ok poll final c-0", "42 ok poll final c-0 1=2:3", &[CompactedValues]),
    ("a key keeps an old value", "42 ok poll final c-0 5=2:10", "42 ok poll final c-0 0=2:2", &[CompactedValues]),
    ("a key vanishes", "42 ok poll final c-0 5=2:10", "42 ok poll final c-0", &[CompactedValues]),
    // Readers and groups
    ("a reader skips a record", "live t-0 0=2:1 4=2:8", "live t-0 0=2:1", &[MissedRecords]),
    ("a reader stops early", "live t-0 0=2:1 4=2:8 5=2:9", "live t-0 0=2:1", &[MissedRecords]),
    ("a reader goes back", "live t-0 0=2:1", "live t-0 0=2:1 0=2:1", &[NonMonotonicPolls]),
    ("a group misses a record", "ok delivered i-0 30 1=1:1", "info note nothing", &[MissedRecords]),
    ("a member starts before the commit", "32 ok delivered i-0 30 1=1:1", "32 ok delivered i-0 30 0=1:0", &[ForgottenCommits]),
    ("a job copies a record twice", "7 3 invoke commit 3:2", "7 3 invoke commit 3:2\n7 3 invoke send o-1 3:5 in 3:2 copies 1:0\n\
        7 41 ok poll final o-1 0=3:5", &[InexactCopies]),
    ("a job never copies a record", "3:4 in 3:2 copies 1:1", "3:4 in 3:2", &[InexactCopies]),
    // Conditional appends
    ("an append ignores its condition", "4:1 key 1 expects 0", "4:1 key 1 expects none", &[BrokenConditions]),
    ("a conflict is false", "conflict 5:0 0", "conflict 5:0 none", &[BrokenConditions]),
    ("one replica loses an append", "42 ok poll final k-0 0=4:0 1=4:1", "42 ok poll final k-0 0=4:0", &[MissedRecords]),
    ("a refused append is stored", "0=4:0 1=4:1", "0=4:0 1=4:1 2=5:0", &[AbortedReads]),
    ("a get returns a record that does not last", "got k-0 1=4:1", "got k-0 1=4:1\n16 4 invoke send k-0 4:2 key 1 expects 1\n\
        16 5 ok got k-0 2=4:2", &[LostWrites, MissedRecords]),
    ("a get returns an old record", "got k-0 1=4:1", "got k-0 0=4:0", &[StaleGets]),
    ("a get returns no record", "got k-0 0=4:0", "got k-0 none", &[StaleGets]),
    // Producers that are not idempotent
    ("only another copy of a record remains", "2=6:1 3=6:1", "2=6:1", &[Unseen]),
    ("only another partition has a record", "2=6:1 3=6:1", "2=6:1\n20 41 ok poll final r-2 3=6:1", &[Unseen]),
    ("an empty partition has acknowledged a record", "17 6 ok send r-0 6:2", "17 6 ok send r-0 6:2\n17 6 invoke send r-2 6:3 may-repeat\n\
        17 6 ok send r-2 6:3 at 0\n17 41 ok poll final r-3 0=6:3", &[Unseen]),
    ("the first copies swap", "0=6:0 1=6:0 2=6:1", "0=6:1 1=6:0 2=6:1", &[NonMonotonicSends]),
    ("a record without an offset is lost", "r-1 0=6:2", "r-1", &[Unseen]),
];

/// Adds the indexes, and replaces the seconds and the topics' letters.
fn expand(history: &str) -> String {
    let expand_word = |word: &str| match word.as_bytes() {
        [letter @ b'a'..=b'z'] | [letter @ b'a'..=b'z', b'-', _] => format!("{letter:032x}{}", &word[1..]),
        _ => word.to_owned(),
    };
    let expand_line = |(index, line): (usize, &str)| {
        let (seconds, rest) = line.split_once(' ').expect("a line has a time");
        let micros = seconds.parse::<u64>().expect("a time is a number") * 1_000_000;
        format!("{index} {micros} {}\n", Vec::from_iter(rest.split(' ').map(expand_word)).join(" "))
    };
    history.lines().enumerate().map(expand_line).collect()
}

fn check(history: &str) -> CheckReport {
    check_text(&expand(history)).expect("the history is valid")
}

#[test]
fn correct_history_passes() {
    let verdict = check(CORRECT);
    assert!(verdict.is_clean(), "{verdict}");
}

#[test]
fn correct_history_round_trips_through_text() {
    for line in expand(CORRECT).lines() {
        assert_eq!(line.parse::<Operation>().expect("the line is valid").to_string(), line);
    }
}

#[test]
fn each_bug_fails_its_properties_and_no_other() {
    for (bug, text, replacement, expected) in BUGS {
        assert!(CORRECT.contains(text), "{bug}: the history lacks {text:?}");
        let verdict = check(&CORRECT.replace(text, replacement));
        assert_eq!(verdict.violated_properties(), *expected, "{bug}: {verdict}");
    }
}

#[test]
fn every_property_of_applications_has_a_bug() {
    let detected = BTreeSet::from_iter(BUGS.iter().flat_map(|(.., properties)| *properties));
    for property in Property::OF_APPLICATIONS {
        assert!(detected.contains(&property), "{property}");
    }
}
