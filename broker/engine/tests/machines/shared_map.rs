//! The shared map, compared with a `BTreeMap`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use quire_engine::shared_map::{Difference, SharedMap};
use quire_engine::{Random, SplitMix64};

#[test]
fn map_and_its_clones_match_a_model_while_it_grows_and_shrinks() {
    let mut random = SplitMix64::new(1);
    let (mut map, mut model) = (SharedMap::default(), BTreeMap::new());
    for round in 0..60 {
        let (earlier, earlier_model) = (map.clone(), model.clone());
        for _ in 0..[1, 10, 400][round % 3] {
            let (key, value) = (random.next_u64() % 4000, random.next_u64() % 4);
            if round >= 30 {
                let key = model.range(key..).chain(&model).next().map_or(key, |(key, _)| *key);
                assert_eq!(map.remove(&key), model.remove(&key));
            } else if value == 0 {
                assert_eq!(map.remove(&key), model.remove(&key));
            } else if value == 1 && model.contains_key(&key) {
                *map.get_mut(&key).expect("the model has the key") += 1;
                *model.entry(key).or_default() += 1;
            } else {
                assert_eq!(map.insert(key, value), model.insert(key, value));
            }
            assert_eq!(map.get(&key), model.get(&key));
            assert_eq!(map.last_up_to(&key), model.range(..=key).next_back());
            assert!(map.iter_from(&key).take(5).eq(model.range(key..).take(5)));
        }
        assert!(map.iter().eq(&model) && earlier.iter().eq(&earlier_model));
        let keys: BTreeSet<_> = model.keys().chain(earlier_model.keys()).collect();
        let all = keys.into_iter().map(|key| Difference {
            key,
            before: earlier_model.get(key),
            after: model.get(key),
        });
        assert!(earlier.diff(&map).eq(all.filter(|it| it.before != it.after)), "round {round}");
        assert_eq!(map == earlier, model == earlier_model);
    }
    assert!(map.is_empty());
}

/// Counts how often it is cloned or compared.
struct Counted<'a>(&'a Cell<u32>);

impl Clone for Counted<'_> {
    fn clone(&self) -> Self {
        self.0.set(self.0.get() + 1);
        Counted(self.0)
    }
}

impl PartialEq for Counted<'_> {
    fn eq(&self, _: &Self) -> bool {
        self.0.set(self.0.get() + 1);
        true
    }
}

#[test]
fn change_and_its_diff_touch_only_neighbouring_entries() {
    let touched = Cell::new(0);
    let mut map = SharedMap::default();
    for key in (0..4000).map(|step| step * 7 % 2000) {
        touched.set(0);
        let earlier = map.clone();
        if map.remove(&key).is_none() {
            map.insert(key, Counted(&touched));
        }
        assert!(earlier.diff(&map).map(|it| *it.key).eq([key]));
        assert!(touched.get() <= 160, "{} of {} entries", touched.get(), map.len());
    }
}
