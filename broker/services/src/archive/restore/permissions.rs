//! Limits the permissions of an earlier restore point by those of the newest, so that a restore gives back no access that was taken away.

use std::collections::BTreeSet;

use quire_engine::controller::Record;
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, command, sentence};

/// Drops the grants in `restored` that `newest` lacks, and adds the denials that only `newest` has. Both hold encoded records.
/// Returns a warning for each principal that loses access.
pub(super) fn apply_later_restrictions(restored: &mut Vec<Vec<u8>>, newest: &[Vec<u8>]) -> Vec<Sentence> {
    // The records are encoded again, because another release may have written them.
    let decode = |bytes: &Vec<u8>| Record::decode(bytes).ok();
    let remaining = newest.iter().filter_map(decode).map(|record| record.encode()).collect_set();
    let earlier = restored.iter().filter_map(decode).map(|record| record.encode()).collect_set();

    let mut principals = BTreeSet::new();
    restored.retain(|bytes| {
        // The restore reports an unreadable record.
        let Some(record) = decode(bytes) else { return true };
        let Some(principal) = grantee(&record) else { return true };
        let is_kept = remaining.contains(&record.encode());
        if !is_kept {
            principals.insert(principal.to_owned());
        }
        is_kept
    });
    for record in newest.iter().filter_map(decode) {
        if let Record::AclBindingAdded(binding) = &record
            && binding.is_denial()
            && !earlier.contains(&record.encode())
        {
            principals.insert(binding.principal.clone());
            restored.push(record.encode());
        }
    }

    let warning = |principal: String| {
        sentence!(
            "the permissions of {principal:?} changed after this restore point; it lacks the later grants and those that were removed: {}",
            command!("acl list --principal {}", principal)
        )
    };
    principals.into_iter().map(warning).collect()
}

/// Returns the principal, if the record is a grant.
fn grantee(record: &Record) -> Option<&str> {
    match record {
        Record::AclAdded(role) => Some(&role.principal),
        Record::AclBindingAdded(binding) if !binding.is_denial() => Some(&binding.principal),
        _ => None,
    }
}
