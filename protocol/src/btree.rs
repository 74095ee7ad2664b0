//! Collects into `BTreeMap` and `BTreeSet` without compiling a sort.
//!
//! `collect`, `from_iter` and `from` sort the items first. The compiler generates that sort again for each call that builds a map, and
//! for each type of set. These methods insert the items one by one, with code that the map or the set needs anyway.
//!
//! Insertion of sorted items takes O(n log n) instead of O(n), and leaves the nodes about half full.

use std::collections::{BTreeMap, BTreeSet};

/// Replaces `collect` where the result is a `BTreeMap` or a `BTreeSet`.
pub trait CollectBTree: IntoIterator + Sized {
    /// Collects the entries. If a key repeats, the map keeps the first key and the last value.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: IntoIterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }

    /// Collects the items. Of equal items, the set keeps the first.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }

    /// Like [`CollectBTree::collect_map`], but stops at the first error.
    ///
    /// # Errors
    /// The first error among the items.
    fn try_collect_map<K: Ord, V, E>(self) -> Result<BTreeMap<K, V>, E>
    where
        Self: IntoIterator<Item = Result<(K, V), E>>,
    {
        let mut map = BTreeMap::new();
        for entry in self {
            let (key, value) = entry?;
            map.insert(key, value);
        }
        Ok(map)
    }

    /// Like [`CollectBTree::collect_set`], but stops at the first error.
    ///
    /// # Errors
    /// The first error among the items.
    fn try_collect_set<T: Ord, E>(self) -> Result<BTreeSet<T>, E>
    where
        Self: IntoIterator<Item = Result<T, E>>,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item?);
        }
        Ok(set)
    }
}

impl<I: IntoIterator> CollectBTree for I {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_equal_those_of_collect(entries: Vec<(u8, u16)>, error_below in 0..2_000_u16) {
            let keys = || entries.iter().map(|(key, _)| *key);
            prop_assert_eq!(entries.clone().collect_map(), BTreeMap::from_iter(entries.clone()));
            prop_assert_eq!(keys().collect_set(), BTreeSet::from_iter(keys()));

            let checked = || entries.iter().map(|&(key, value)| if value < error_below { Err(value) } else { Ok((key, value)) });
            prop_assert_eq!(checked().try_collect_map(), checked().collect());
            prop_assert_eq!(checked().try_collect_set(), checked().collect());
        }
    }
}
