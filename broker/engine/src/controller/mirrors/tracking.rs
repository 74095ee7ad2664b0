//! Follows the settings of a mirror's source.
//!
//! A mirror stores the source's last settings, and applies only their changes. So an operator's own value stays until the source
//! changes that setting.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quire_protocol::CollectBTree;
use quire_protocol::dead_letter::ORIGINS_SETTING;
use quire_protocol::topic_config::values::items;
use quire_protocol::topic_config::{KEY_INDEX, find_noted};

use super::StartMirror;
use crate::controller::image::mirrors::{MirrorChange, MirrorState, SourceTracking, TopicMirror};
use crate::controller::image::{Image, Topic};
use crate::controller::refusal::Result;
use crate::controller::topics::settings::SettingsBuilder;
use crate::controller::{Record, topics};
use crate::mirror::settings::{CLEANUP_POLICY, compacts};

/// Returns the records that store a start's prefix, and that follow the settings which it has read.
pub(super) fn start(image: &Image, topic: &Topic, request: &StartMirror) -> Result<Vec<Record>> {
    let Some(mirror) = &topic.mirror else {
        return Ok(Vec::new());
    };
    let stored = mirror.tracking.as_deref();
    let prefixes = stored.iter().flat_map(|it| &it.prefix).chain(&request.prefix);
    let tracking = SourceTracking {
        prefix: prefixes.min_by_key(|prefix| prefix.len()).cloned(),
        settings: request.topic.config.clone(),
        inherited: request.inherited.clone(),
    };
    // A partition that resumes must not halt again for the settings that the source had before.
    let mut records = follow(image, topic, mirror, tracking.settings.clone(), tracking.inherited.clone())?;
    if stored.is_none_or(|stored| stored.prefix != tracking.prefix) {
        records
            .push(Record::MirrorChanged { id: topic.id, change: MirrorChange::Tracked(Arc::new(tracking)) });
    }
    Ok(records)
}

/// Returns the records that apply the source's changes, and store its settings.
pub(super) fn follow(
    image: &Image,
    topic: &Topic,
    mirror: &TopicMirror,
    settings: BTreeMap<String, String>,
    inherited: BTreeSet<String>,
) -> Result<Vec<Record>> {
    let stored = mirror.tracking.as_deref().filter(|_| mirror.state == MirrorState::Copying);
    let Some(stored) =
        stored.filter(|stored| (&stored.settings, &stored.inherited) != (&settings, &inherited))
    else {
        return Ok(Vec::new());
    };
    let mut changed = settings.clone();
    // Each cluster decides whether it pays for a key index.
    changed.retain(|name, value| {
        // A value that only becomes a default, or stops being one, must not replace an operator's own.
        let has_new_source = stored.inherited.contains(name) != inherited.contains(name)
            && topic.overrides.get(name).or(topic.notes.inert.get(name)) == Some(value);
        // Neither must a default that an earlier release did not copy. A returning topic has no stored settings, and takes every value.
        let is_newly_copied =
            !stored.settings.is_empty() && !stored.settings.contains_key(name) && inherited.contains(name);
        let is_kept = name == KEY_INDEX || is_newly_copied && topic.has_own_value(name);
        (stored.settings.get(name) != Some(value) || has_new_source) && !is_kept
    });
    if topic.config.cleanup.compacts() && !compacts(&settings) {
        // The mirror may have removed records that the source now keeps. Its leaders see the stored policy, and halt.
        changed.remove(CLEANUP_POLICY);
    }
    // The leaders add origins before they copy letters, so these settings may lack an origin whose letters are here already.
    if let Some(origins) = changed.get_mut(ORIGINS_SETTING) {
        *origins = Vec::from_iter(items(origins).chain(topic.letter_origins()).collect_set()).join(",");
    }
    // Most noted settings are copied only while they differ from their defaults.
    let is_reset =
        |name: &str| !settings.contains_key(name) && find_noted(name).is_some() && name != ORIGINS_SETTING;
    let reset = stored.settings.keys().filter(|name| is_reset(name));
    let mut builder = SettingsBuilder::of(topic);
    builder.unset(image, topic, &Vec::from_iter(reset.cloned()))?;
    builder.set(changed.clone())?;
    builder.mark_inherited(changed.into_keys().filter(|name| inherited.contains(name)));
    let (config, notes) = builder.finish()?;
    let mut records = topics::change_settings(image, topic, config, notes, false)?;
    let tracking = Arc::new(SourceTracking { prefix: stored.prefix.clone(), settings, inherited });
    records.push(Record::MirrorChanged { id: topic.id, change: MirrorChange::Tracked(tracking) });
    Ok(records)
}
