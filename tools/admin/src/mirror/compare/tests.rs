//! Tests the comparison against a model that applies both logs to a map.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use quire_protocol::batch::{self, BatchBuilder, Compression, Header, Record, RecordView};
use quire_protocol::{LeaderEpoch, Offset, Timestamp};

use super::batches::BatchDecoder;
use super::keys::{DifferingKeys, KeyTable};
use super::logs::Bounds;
use super::partition::{Promotion, plan};
use super::records::{KeyState, Step, compare_next};

fn record(offset: usize, key: u8, has_value: bool) -> RecordView {
    RecordView {
        offset: Offset(offset as u64),
        timestamp: Timestamp(7),
        key: Some(vec![key].into()),
        value: has_value.then(|| offset.to_string().into()),
        headers: Vec::new(),
    }
}

fn first_difference(source: &[RecordView], mirror: &[RecordView], is_compacted: bool) -> Option<u64> {
    let (mut sources, mut mirrors) = (source.iter().cloned(), mirror.iter().cloned());
    let (mut source, mut mirror, mut keys) = (None, None, KeyTable::new(256));
    loop {
        (source, mirror) = (source.or_else(|| sources.next()), mirror.or_else(|| mirrors.next()));
        match compare_next(&mut source, &mut mirror, is_compacted) {
            None => return keys.finish().unwrap().first.map(|difference| difference.offset),
            Some(Step::Keyed(key, state)) => keys.add(&key, state).unwrap(),
            Some(Step::Different(difference)) => return Some(difference.offset),
            Some(Step::Equal | Step::Keyless) => {}
        }
    }
}

fn last_values(log: &[RecordView]) -> BTreeMap<&Option<Bytes>, &Bytes> {
    let last = BTreeMap::from_iter(log.iter().map(|record| (&record.key, &record.value)));
    last.into_iter().filter_map(|(key, value)| Some((key, value.as_ref()?))).collect()
}

proptest! {
    #[test]
    fn missing_records_differ_unless_compaction_explains_them(
        log in prop::collection::vec((0..3_u8, any::<bool>(), prop::array::uniform2(prop::bool::weighted(0.8))), 0..12),
    ) {
        let [source, mirror] = [0, 1].map(|side| {
            let kept = log.iter().enumerate().filter(|(_, (.., is_kept))| is_kept[side]);
            Vec::from_iter(kept.map(|(offset, (key, has_value, _))| record(offset, *key, *has_value)))
        });
        let one_sided = log.iter().position(|(.., [a, b])| a != b).map(|offset| offset as u64);
        prop_assert_eq!(first_difference(&source, &mirror, false), one_sided);
        prop_assert_eq!(first_difference(&source, &mirror, true).is_none(), last_values(&source) == last_values(&mirror));
    }

    #[test]
    fn changed_field_differs_at_its_offset(at in 0..8_usize, field in 0..4, is_compacted: bool) {
        let source = Vec::from_iter((0..8).map(|offset| record(offset, 0, offset != 3)));
        let mut mirror = source.clone();
        match field {
            0 => mirror[at].key = None,
            1 => mirror[at].value = Some(Bytes::new()),
            2 => mirror[at].timestamp = Timestamp(8),
            _ => mirror[at].headers.push(Header { key: String::new(), value: None }),
        }
        prop_assert_eq!(first_difference(&source, &mirror, is_compacted), Some(at as u64));
    }

    #[test]
    fn decoder_continues_after_a_cut_and_survives_damage(start in 0..4_u64, cut in 0..300_usize, damage: (usize, u8)) {
        let mut bytes = Vec::new();
        for base in [0, 3, 10] {
            let mut builder = BatchBuilder::new(Compression::None);
            for _ in 0..3 {
                builder.push(&Record::new("k", "v"), Timestamp(7)).unwrap();
            }
            let mut batch = builder.finish().unwrap().to_vec();
            batch::stamp(&mut batch, Offset(base), LeaderEpoch(1));
            bytes.extend(batch);
        }
        let (mut decoder, mut offsets) = (BatchDecoder::new(Offset(start)..Offset(12)), Vec::new());
        for response in [&bytes[..cut.min(bytes.len())], &bytes] {
            decoder.load(Bytes::copy_from_slice(response), Vec::new());
            offsets.extend(std::iter::from_fn(|| decoder.next().unwrap()).map(|record| record.offset.0));
        }
        prop_assert_eq!(offsets, Vec::from_iter((start..6).chain(10..12)));
        let (at, mut decoder) = (damage.0 % bytes.len(), BatchDecoder::new(Offset(0)..Offset::MAX));
        bytes[at] = damage.1;
        decoder.load(bytes.into(), Vec::new());
        let values = Vec::from_iter(std::iter::from_fn(|| decoder.next().ok()?).map(|record| record.value));
        prop_assume!(!values.is_empty());
        prop_assert!(values.iter().all(|value| *value == Some("v".into())), "{values:?}");
    }
}

#[test]
fn keys_in_temporary_files_give_the_same_result() {
    for capacity in [20, 1000] {
        let mut keys = KeyTable::new(capacity);
        for key in 0..400_u64 {
            keys.add(&key.to_be_bytes(), KeyState { source: key << 1 | 1, mirror: 0 }).unwrap();
        }
        for key in (0..400_u64).filter(|key| key % 100 != 50) {
            keys.add(&key.to_be_bytes(), KeyState { source: 0, mirror: key << 1 | 1 }).unwrap();
        }
        keys.add_rewritten(&50_u64.to_be_bytes()).unwrap();
        let DifferingKeys { first, rewritten } = keys.finish().unwrap();
        assert_eq!((first.map(|first| first.offset), rewritten), (Some(150), 1));
    }
}

#[test]
fn offsets_outside_the_comparison_are_accounted_for() {
    let bounds = |[start, last_stable, end]: [u64; 3]| Bounds {
        start: Offset(start),
        last_stable: Offset(last_stable),
        end: Offset(end),
    };
    let (offsets, report) = plan(bounds([2, 9, 9]), bounds([0, 5, 7]), None);
    assert_eq!((offsets, report.difference, report.errors), (Offset(2)..Offset(5), None, vec![]));
    assert_eq!(
        report.notes,
        [
            "offsets 0 to 1 were not compared: the source has deleted them",
            "offsets 5 to 6 were not compared: a transaction is open",
            "offsets 7 to 8 were not compared: they are not copied yet",
        ]
    );
    let promoted = |offset, is_forced| Some(Promotion { offset: Offset(offset), is_forced });
    for (mirror, promotion, difference, errors) in [
        ([0, 0, 0], None, None, 1),
        ([3, 9, 9], None, None, 1),
        ([0, 10, 10], None, Some(9), 0),
        ([3, 20, 20], promoted(9, false), None, 0),
        ([0, 20, 20], promoted(8, true), Some(8), 0),
        ([0, 20, 20], promoted(10, true), None, 0),
    ] {
        let report = plan(bounds([0, 9, 9]), bounds(mirror), promotion).1;
        assert_eq!(
            (report.difference.map(|it| it.offset), report.errors.len()),
            (difference, errors),
            "{mirror:?}"
        );
    }
}
