//! Sets of partitions as text: `0–3, 7`.

use std::collections::BTreeSet;

use quire_command::failure::Failure;

/// The most partitions that a parsed list may name.
const PARTITIONS_MAX: usize = 100_000;

/// Formats the first `ranges_max` runs of consecutive partitions, and counts the remaining partitions.
pub fn format(partitions: &BTreeSet<u32>, ranges_max: usize) -> String {
    let partitions: Vec<u32> = partitions.iter().copied().collect();
    let mut runs = partitions.chunk_by(|left, right| left + 1 == *right);
    let format_run = |run: &[u32]| match run {
        [first, .., last] => format!("{first}–{last}"),
        _ => run[0].to_string(),
    };
    let shown = runs.by_ref().take(ranges_max).map(format_run).collect::<Vec<_>>().join(", ");
    match runs.map(<[u32]>::len).sum::<usize>() {
        0 => shown,
        rest => format!("{shown} and {rest} more"),
    }
}

/// Parses numbers and ranges that commas separate. Accepts the output of [`format`]. The empty set means all partitions.
pub fn parse(text: &str) -> Result<BTreeSet<u32>, Failure> {
    let text = if text.trim() == "all" { "" } else { text };
    let (mut partitions, mut count) = (BTreeSet::new(), 0);
    for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (first, last) = item.split_once(['-', '–']).unwrap_or((item, item));
        let range = match (first.trim().parse::<u32>(), last.trim().parse::<u32>()) {
            (Ok(first), Ok(last)) if first <= last => first..=last,
            _ => {
                let invalid =
                    Failure::usage(format!("\"{item}\" is not a partition or a range of partitions"));
                return Err(invalid.hint("write numbers and ranges with commas: 0, 2, 5-7"));
            }
        };
        count = range.size_hint().0.saturating_add(count);
        if count > PARTITIONS_MAX {
            let too_long = Failure::usage("the list names too many partitions");
            return Err(too_long.hint("leave the field empty to select all partitions"));
        }
        partitions.extend(range);
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn consecutive_partitions_form_a_range() {
        let partitions = BTreeSet::from([0, 1, 2, 3, 7, 9, 10, u32::MAX]);
        assert_eq!(format(&partitions, 4), "0–3, 7, 9–10, 4294967295");
        assert_eq!(format(&partitions, 2), "0–3, 7 and 3 more");
    }

    #[test]
    fn invalid_and_huge_ranges_are_rejected() {
        assert_eq!(parse(" 5 - 7,0,6,"), Ok(BTreeSet::from([0, 5, 6, 7])));
        assert_eq!(parse(" all "), Ok(BTreeSet::new()));
        for text in ["x", "-1", "3-", "7-5", "1 2", "0-4294967295"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn formatted_partitions_parse_back(partitions in prop::collection::btree_set(0..40u32, 0..30)) {
            prop_assert_eq!(parse(&format(&partitions, usize::MAX)), Ok(partitions));
        }
    }
}
