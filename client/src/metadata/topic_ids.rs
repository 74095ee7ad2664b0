//! Finds the topic id of a consumed record.
//!
//! Programs build `ConsumedRecord` with a struct expression, so it cannot get a field for the id. But a record shares its topic's name
//! with the metadata that it was read with, and each version of the metadata allocates its own name. So the name's address
//! identifies the id.

use std::collections::BTreeMap;
use std::sync::{Arc, RwLock, Weak};

use quire_protocol::TopicId;
use quire_protocol::sync::{read_lock, write_lock};

static NAMES: RwLock<Names> = RwLock::new(Names { by_address: BTreeMap::new(), prune_at: 0 });

struct Names {
    /// The weak reference keeps the allocation, so no other name can get the address.
    by_address: BTreeMap<usize, (Weak<str>, TopicId)>,
    /// Unused names are removed when the map has doubled, so that a registration takes constant time on average.
    prune_at: usize,
}

/// Returns a new copy of the name, for which [`find_id`] returns the id.
pub(crate) fn register_name(name: &str, id: TopicId) -> Arc<str> {
    let name = Arc::<str>::from(name);
    let mut names = write_lock(&NAMES);
    if names.by_address.len() >= names.prune_at {
        names.by_address.retain(|_, (name, _)| name.strong_count() > 0);
        names.prune_at = 2 * names.by_address.len();
    }
    names.by_address.insert(name.as_ptr().addr(), (Arc::downgrade(&name), id));
    name
}

pub(crate) fn find_id(name: &Arc<str>) -> Option<TopicId> {
    read_lock(&NAMES).by_address.get(&name.as_ptr().addr()).map(|(_, id)| *id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_names_keep_their_own_ids() {
        let (old, new) = (register_name("t", TopicId([1; 16])), register_name("t", TopicId([2; 16])));
        (0..1000).for_each(|_| drop(register_name("t", TopicId([3; 16]))));
        assert_eq!(
            [&old, &new, &"t".into()].map(find_id),
            [Some(TopicId([1; 16])), Some(TopicId([2; 16])), None]
        );
    }
}
