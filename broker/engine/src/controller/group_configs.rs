//! Handles changes of the settings of groups.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::sync::Arc;

use quire_protocol::{CollectBTree, group_name, limits};

use super::image::acls::Acl;
use super::image::group_configs::{AUTOMATIC, COPY_HOST, COPY_USER, MIRRORED, OWNER, is_note};
use super::refusal::Result;
use super::{Image, Record, Refusal};
use crate::group_config::{self, GroupConfig, Overrides, keys};

/// Changes to the settings of one group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ChangeGroupConfig {
    /// The group, which need not exist.
    pub group: String,
    /// The new values.
    pub set: Overrides,
    /// The settings that return to their defaults. As in Kafka, unknown names are ignored.
    pub unset: Vec<String>,
    /// The user that makes the change.
    pub principal: String,
    /// That user's address.
    pub host: Option<IpAddr>,
    /// Whether a broker makes the change for a group that is created or deleted. It then leaves the settings that users have made.
    pub is_automatic: bool,
}

/// Applies all changes, or none.
pub(super) fn change(image: &Image, request: ChangeGroupConfig) -> Result<Vec<Record>> {
    let ChangeGroupConfig { group, mut set, mut unset, principal, host, is_automatic } = request;
    let before = image.group_overrides(&group);
    let mut automatic = image.automatic_settings(&group).map(str::to_owned).collect_set();
    if is_automatic {
        set.retain(|name, _| automatic.contains(name) || !before.contains_key(name));
        unset.retain(|name| automatic.contains(name));
        automatic.extend(set.keys().cloned());
    }
    automatic.retain(|name| !unset.contains(name) && (is_automatic || !set.contains_key(name)));

    let sets_letters = set.contains_key(keys::DEAD_LETTER_TOPIC) || set.contains_key(keys::COPY_RECORD);
    let invalid = |why| Refusal::InvalidGroupConfig { why };
    group_name::check_len(&group).map_err(|why| invalid(why.to_string()))?;
    let mut overrides = before.clone();
    set_automatic(&mut overrides, automatic);
    overrides.retain(|name, _| is_note(name) || !unset.contains(name));
    for (name, value) in set {
        let value =
            keys::find(&name).map_err(Refusal::UnknownGroupSetting)?.normalize(&value).map_err(invalid)?;
        if unset.contains(&name) {
            return Err(invalid(format!("{name} is both set and removed: leave one of the two out")));
        }
        overrides.insert(name, value);
    }
    group_config::check_timing(&overrides).map_err(invalid)?;
    let has_copies = copy_destination(&overrides).is_some();
    // A script that repeats settings without a note must not end their copies.
    let is_repeated =
        copy_destination(&overrides) == copy_destination(before) && !before.contains_key(COPY_USER);
    if !has_copies || (sets_letters && !is_repeated) {
        let user = Some(&principal).filter(|name| has_copies && !name.is_empty());
        set_note(&mut overrides, COPY_USER, user.cloned());
        set_note(&mut overrides, COPY_HOST, user.and(host).map(|host| host.to_string()));
    }
    if overrides.keys().all(|name| is_note(name)) {
        overrides.clear();
    }
    if overrides == *before {
        return Ok(Vec::new());
    }
    overrides.remove(MIRRORED);
    if before.is_empty() {
        check_room(image, &principal)?;
        set_note(&mut overrides, OWNER, Some(principal).filter(|name| !name.is_empty()));
    }
    Ok(vec![Record::GroupConfigChanged { group, overrides }])
}

/// Gives a group the settings of a mirror's source. It removes the others, unless an operator has changed the group here.
/// `automatic` names the settings that no user has chosen at the source.
pub(super) fn copy(
    image: &Image,
    group: String,
    mut set: Overrides,
    principal: String,
    automatic: &BTreeSet<String>,
) -> Result<Vec<Record>> {
    let before = image.group_overrides(&group);
    let others = image.group_settings_beyond(&group, &set);
    let is_exact = others.is_empty() || image.has_only_copied_settings(&group);
    let unset = if is_exact { others } else { Vec::new() };
    let copied = set.keys().cloned().collect_set();
    if principal.is_empty() || image.copy_user(&group) == Some(&principal) {
        set.retain(|name, value| before.get(name) != Some(value));
    }
    let mut records = change(
        image,
        ChangeGroupConfig { group: group.clone(), set, unset, principal, ..ChangeGroupConfig::default() },
    )?;

    let after = image.with_records(&records);
    let mut overrides = after.group_overrides(&group).clone();
    let own = after.automatic_settings(&group).filter(|name| !copied.contains(*name)).map(str::to_owned);
    set_automatic(&mut overrides, own.chain(automatic.intersection(&copied).cloned()).collect_set());
    if is_exact && !after.has_only_copied_settings(&group) {
        overrides.insert(MIRRORED.to_owned(), String::new());
    }
    if overrides != *after.group_overrides(&group) {
        records.push(Record::GroupConfigChanged { group, overrides });
    }
    Ok(records)
}

/// A user holds at most three quarters of the places that other users leave. Only the superuser can take all.
fn check_room(image: &Image, principal: &str) -> Result<()> {
    let used = image.group_configs.len();
    let free = limits::GROUP_CONFIGS_MAX.saturating_sub(used);
    if free == 0 {
        return Err(Refusal::TooMany { what: "groups with settings", max: limits::GROUP_CONFIGS_MAX });
    }
    if used < 3 * free || principal == Acl::ADMINISTRATOR {
        return Ok(());
    }
    let owners = image.group_configs.values().filter_map(|stored| stored.overrides.get(OWNER));
    let owned = owners.filter(|owner| *owner == principal).count();
    if owned >= 3 * free {
        let what = "groups with settings for this user; unset the settings of groups that it no longer uses";
        return Err(Refusal::TooMany { what, max: owned });
    }
    Ok(())
}

/// Returns the topic that gets copies of rejected records.
fn copy_destination(overrides: &Overrides) -> Option<Arc<str>> {
    let config = GroupConfig::from_overrides(overrides).share;
    config.dead_letter_topic.filter(|_| config.copies_record)
}

fn set_automatic(overrides: &mut Overrides, names: BTreeSet<String>) {
    set_note(overrides, AUTOMATIC, (!names.is_empty()).then(|| Vec::from_iter(names).join(",")));
}

fn set_note(overrides: &mut Overrides, name: &str, value: Option<String>) {
    match value {
        Some(value) => overrides.insert(name.to_owned(), value),
        None => overrides.remove(name),
    };
}
