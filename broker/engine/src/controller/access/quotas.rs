//! Checks and changes client quotas.

use std::collections::BTreeSet;

use quire_protocol::limits;
use quire_protocol::quota::{
    CLIENT_KEYS_WITHOUT_EFFECT, IP_KEY, QuotaChange, QuotaEntity, QuotaKind, QuotaName, QuotaValues,
};

use crate::controller::image::acls::Acl;
use crate::controller::refusal::{Result, check_count};
use crate::controller::{Image, Record, Refusal};

/// Kafka treats a value as a whole number if its fraction is at most this.
const FRACTION_MAX: f64 = 1e-6;
/// An error message repeats at most this many characters of an unknown key.
const SHOWN_KEY_CHARS_MAX: usize = 64;

/// Checks a change without regard to the stored quotas. Like Kafka, this accepts the removal of any key.
///
/// # Errors
/// If the entity is invalid, it cannot have one of the keys, or a value is out of range.
pub fn check_change(change: &QuotaChange) -> Result<()> {
    check_entity(&change.entity)?;
    for (key, value) in &change.set {
        check_key(&change.entity, key)?;
        check_value(key, value.as_f64())?;
        if change.unset.contains(key) {
            return invalid(format!("{key} is both set and removed: leave one of the two out"));
        }
    }
    Ok(())
}

/// Applies all changes, or none.
pub(crate) fn change(image: &Image, changes: Vec<QuotaChange>) -> Result<Vec<Record>> {
    let mut count = image.quotas.entries.len();
    let mut seen = BTreeSet::new();
    let mut records = Vec::new();
    for change in changes {
        check_change(&change)?;
        let QuotaChange { entity, set, unset, .. } = change;
        if !seen.insert(entity.clone()) {
            return invalid(format!("{entity} is changed twice in one request: combine the changes"));
        }
        let before =
            image.quotas.entries.get(&entity).map(|values| QuotaValues::clone(values)).unwrap_or_default();
        let mut values = before.clone();
        values.retain(|key, _| !unset.contains(key));
        values.extend(set);
        if values != before {
            count = count + usize::from(before.is_empty()) - usize::from(values.is_empty());
            records.push(Record::QuotasChanged { entity, values });
        }
    }
    if records.is_empty() {
        return Ok(records);
    }
    check_count(count, "quota entries", limits::QUOTA_ENTITIES_MAX)?;
    Ok(records)
}

/// Checks that the topics of `creator` may get `added` more partitions. Topics without a creator have no quota.
pub(crate) fn check_partitions(image: &Image, creator: Option<&str>, added: u32) -> Result<()> {
    let Some(user) = creator else { return Ok(()) };
    let Some((_, limit)) = image.quotas.find(user, "", QuotaKind::Partitions) else { return Ok(()) };
    let used = image.partitions_created_by(user);
    if used + u64::from(added) > limit {
        return Err(Refusal::PartitionQuota { user: user.to_owned(), limit, used, added });
    }
    Ok(())
}

fn check_entity(entity: &QuotaEntity) -> Result<()> {
    match (entity.user.is_some() || entity.client_id.is_some(), entity.ip.is_some()) {
        (false, false) => return invalid("a quota needs a user, a client id or both"),
        (true, true) => return invalid("a quota for an IP address cannot also name a user or a client id"),
        _ => {}
    }
    for (entity_type, name) in entity.parts() {
        let max =
            if entity_type == "user" { limits::PRINCIPAL_BYTES_MAX } else { limits::CLIENT_ID_BYTES_MAX };
        if name.as_str().is_some_and(|name| name.is_empty() || name.len() > max) {
            return invalid(format!("the {entity_type} of a quota has 1 to {max} bytes"));
        }
    }
    // Kafka also accepts host names that it can resolve. The controller resolves no names, so it checks only the characters.
    let is_legal = |c: char| c.is_ascii_alphanumeric() || ".-_:%[]".contains(c);
    match entity.ip.as_ref().and_then(QuotaName::as_str) {
        Some(ip) if !ip.chars().all(is_legal) => {
            invalid(format!("{ip:?} is not an IP address or a host name"))
        }
        _ => Ok(()),
    }
}

fn check_key(entity: &QuotaEntity, key: &str) -> Result<()> {
    let client_keys = QuotaKind::ALL.iter().map(|kind| kind.key()).chain(CLIENT_KEYS_WITHOUT_EFFECT);
    let keys: Vec<_> = if entity.ip.is_some() { vec![IP_KEY] } else { client_keys.collect() };
    if !keys.contains(&key) {
        let key: String = key.chars().take(SHOWN_KEY_CHARS_MAX).collect();
        return invalid(format!("{key:?} is not a quota of {entity}: expected {}", keys.join(", ")));
    }
    let user = entity.user.as_ref().and_then(QuotaName::as_str);
    match QuotaKind::from_key(key) {
        Some(QuotaKind::Partitions) if entity.client_id.is_some() => {
            invalid(format!("{key} counts the topics of a user: set it without a client id"))
        }
        Some(QuotaKind::Connections) if user == Some(Acl::ADMINISTRATOR) => invalid(format!(
            "{key} cannot be set for the built-in administrator, which must always be able to connect: give the application its own user"
        )),
        _ => Ok(()),
    }
}

fn check_value(key: &str, value: f64) -> Result<()> {
    if value.is_nan() || value <= 0.0 {
        return invalid(format!("{key} = {value}: expected more than 0; to lift a quota, delete it"));
    }
    if CLIENT_KEYS_WITHOUT_EFFECT.contains(&key) {
        return Ok(());
    }
    let max = if key == IP_KEY { i32::MAX.into() } else { i64::MAX };
    if value > max as f64 || value.fract() > FRACTION_MAX {
        return invalid(format!("{key} = {value}: expected a whole number of at most {max}"));
    }
    Ok(())
}

fn invalid<T>(why: impl Into<String>) -> Result<T> {
    Err(Refusal::InvalidQuota { why: why.into() })
}
