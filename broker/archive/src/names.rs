//! Builds and parses the names of objects. Leading numbers have 20 digits, so that names sort by them.

use std::sync::Arc;

use quire_protocol::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};

use crate::TimeBounds;

/// Added to the offset in a name that has time bounds. It is above every offset.
const HAS_BOUNDS: u64 = 10_000_000_000_000_000_000;
/// The bits that time bounds leave for the random number.
const ATTEMPT_BITS: u32 = 28;
const ATTEMPT_MASK: u64 = (1 << ATTEMPT_BITS) - 1;

/// The kind of a partition's object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectKind {
    /// Frames from this offset on, and the bounds on their timestamps.
    Frames(Offset, Option<TimeBounds>),
    /// A manifest.
    Manifest,
    /// A page of a manifest.
    Page,
}

/// The last part of the name of a partition's object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectName {
    /// The kind of object.
    pub kind: ObjectKind,
    /// The generation of the manifest that it was written for. No later manifest references it unless that one does.
    pub generation: u64,
    /// The epoch of the leader that wrote it.
    pub leader_epoch: LeaderEpoch,
    /// Distinguishes the attempts of one leader.
    pub random: u64,
}

impl ObjectName {
    /// Returns the whole name below a [`partition_prefix`].
    pub fn under(self, prefix: &str) -> Arc<str> {
        let ObjectName { kind, generation, leader_epoch, random } = self;
        Arc::from(match kind {
            ObjectKind::Frames(Offset(first), bounds) => {
                let (first, random) = match bounds.zip(first.checked_add(HAS_BOUNDS)) {
                    Some((bounds, marked)) => (marked, pack(bounds, random)),
                    None => (first, random),
                };
                format!("{prefix}{first:020}-{generation}-{leader_epoch}-{random:016x}.frames")
            }
            ObjectKind::Manifest => {
                format!("{prefix}{generation:020}-{leader_epoch}-{random:016x}.manifest")
            }
            ObjectKind::Page => format!("{prefix}{generation:020}-{leader_epoch}-{random:016x}.page"),
        })
    }

    /// Parses the last part of a whole name. Returns `None` for any name that Quire does not write.
    pub fn parse(name: &str) -> Option<ObjectName> {
        let last = name.rsplit('/').next()?;
        let (stem, extension) = last.split_once('.')?;
        let mut numbers = stem.split('-');
        let mut kind = match extension {
            "frames" => ObjectKind::Frames(Offset(numbers.next()?.parse().ok()?), None),
            "manifest" => ObjectKind::Manifest,
            "page" => ObjectKind::Page,
            _ => return None,
        };
        let generation = numbers.next()?.parse().ok()?;
        let leader_epoch = LeaderEpoch(numbers.next()?.parse().ok()?);
        let mut random = u64::from_str_radix(numbers.next()?, 16).ok()?;
        if let ObjectKind::Frames(Offset(marked @ HAS_BOUNDS..), _) = kind {
            let lateness_class = (random as u32 >> ATTEMPT_BITS) as u8;
            let bounds = TimeBounds { lowest_s: (random >> 32) as u32, lateness_class };
            kind = ObjectKind::Frames(Offset(marked - HAS_BOUNDS), Some(bounds));
            random &= ATTEMPT_MASK;
        }
        Some(ObjectName { kind, generation, leader_epoch, random })
            .filter(|parsed| *parsed.under("") == *last)
    }
}

/// Returns the last number in the name of an object that has time bounds.
fn pack(bounds: TimeBounds, random: u64) -> u64 {
    let attempt = (random ^ (random >> ATTEMPT_BITS) ^ (random >> (2 * ATTEMPT_BITS))) & ATTEMPT_MASK;
    (u64::from(bounds.lowest_s) << 32) | (u64::from(bounds.lateness_class) << ATTEMPT_BITS) | attempt
}

/// Returns the prefix of a topic's objects.
pub fn topic_prefix(cluster: &str, topic: TopicId) -> String {
    format!("{cluster}/{topic}/")
}

/// Returns the prefix of a partition's objects.
pub fn partition_prefix(cluster: &str, partition: TopicPartition) -> String {
    format!("{cluster}/{}/{}/", partition.topic, partition.partition)
}

/// Returns the prefix of the objects that mark a cluster's restored topics. A topic's id follows it.
pub fn restored_prefix(cluster: &str) -> String {
    format!("{cluster}/restored/")
}

/// Returns the prefix of the objects that mark a broker's unfinished copies of topics. A copy's id follows it.
pub fn copying_prefix(cluster: &str, broker: BrokerId) -> String {
    format!("{cluster}/copying/{broker}/")
}

/// Returns the prefix of a cluster's catalogs.
pub fn catalog_prefix(cluster: &str) -> String {
    format!("{cluster}/catalog/")
}

/// Returns the name of the catalog at a metadata index.
pub fn catalog(cluster: &str, index: u64) -> String {
    format!("{cluster}/catalog/{index:020}")
}

/// Returns the metadata index in a catalog's name.
pub fn catalog_index(name: &str) -> Option<u64> {
    name.rsplit('/').next().filter(|digits| digits.len() == 20)?.parse().ok()
}

/// Returns the name of an object that checks whether all brokers use the same bucket.
pub fn probe(cluster: &str, random: u64) -> String {
    format!("{cluster}/{random:016x}.probe")
}

/// Returns the name of the object that marks the bucket in which a cluster's archive was enabled.
pub fn marker(cluster: &str) -> String {
    format!("{cluster}/enabled")
}

/// Returns the name of the object that holds the name of the catalog from which `cluster` is restored.
pub fn origin(cluster: &str) -> String {
    format!("{cluster}/origin")
}

/// Returns the prefix of the objects by which clusters show that they use `cluster`'s folder.
pub fn users_prefix(cluster: &str) -> String {
    format!("{cluster}/users/")
}

/// Returns the name of the object that the active controller of `term` renews.
pub fn presence(cluster: &str, term: u64, random: u64) -> String {
    format!("{cluster}/users/{term}-{random:016x}.running")
}

/// Returns the controller's term in the name of a [`presence`]; `None` for any other name.
pub fn presence_term(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.strip_suffix(".running")?.split_once('-')?.0.parse().ok()
}

/// Returns the name of the object by which the cluster `restored` claims the folder of `cluster`.
pub fn claim(cluster: &str, restored: &str) -> String {
    format!("{cluster}/users/{restored}.claim")
}

/// Returns the restored cluster in the name of a [`claim`]; `None` for any other name.
pub fn claimant(name: &str) -> Option<&str> {
    name.rsplit('/').next()?.strip_suffix(".claim")
}

/// Returns the name under which a directory holds an object until it is complete.
pub(crate) fn temporary(name: &str, random: u128) -> String {
    format!("{name}.{random:x}.tmp")
}

/// Returns the name that a [`temporary`] file would have received, and any other name unchanged.
pub(crate) fn completed(name: &str) -> &str {
    match name.strip_suffix(".tmp").and_then(|it| it.rsplit_once('.')) {
        Some((object, random)) if u128::from_str_radix(random, 16).is_ok() => object,
        _ => name,
    }
}

/// Returns whether `cluster` wrote the object. A cluster deletes no other object.
pub fn is_own(cluster: &str, name: &str) -> bool {
    name.split_once('/').is_some_and(|(first, _)| first == cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A parsed name may be deleted, so a person's copy of an object must not parse.
    #[test]
    fn only_written_names_parse() {
        for (kind, text) in [
            (ObjectKind::Frames(Offset(12), None), "c/00000000000000000012-5-3-00000000000000ff.frames"),
            (
                ObjectKind::Frames(Offset(12), Some(TimeBounds { lowest_s: 0x6b49_d200, lateness_class: 3 })),
                "c/10000000000000000012-5-3-6b49d200300000ff.frames",
            ),
            (ObjectKind::Manifest, "c/00000000000000000005-3-00000000000000ff.manifest"),
            (ObjectKind::Page, "c/00000000000000000005-3-00000000000000ff.page"),
        ] {
            let name = ObjectName { kind, generation: 5, leader_epoch: LeaderEpoch(3), random: 255 };
            assert_eq!((&*name.under("c/"), ObjectName::parse(text)), (text, Some(name)));
            let unfinished = temporary(text, u128::MAX);
            assert_eq!((ObjectName::parse(&unfinished), completed(&unfinished)), (None, text));
            for copy in [
                format!("{text}.bak"),
                format!("{text}.copy.tmp"),
                text.replace('.', "-1."),
                text.replace("/0", "/").replace("/1", "/"),
            ] {
                assert_eq!(ObjectName::parse(completed(&copy)), None, "{copy}");
            }
        }
        assert!(is_own("c", "c/x") && !is_own("c", "cc/x"));
    }
}
