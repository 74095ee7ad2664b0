//! Copies the settings of the share groups whose start offsets follow the source.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::controller::Request;
use quire_engine::controller::image::Topic;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::group::Groups;
use quire_engine::group_config::keys;
use quire_host::metadata_log::{Metadata, ProposeError};
use quire_node::mirror_source::{GroupNotes, Source, explain};
use quire_protocol::CollectBTree;

use super::GroupCopier;
use super::snapshot::Snapshot;

impl GroupCopier {
    /// Returns warnings about the settings that no later round will copy either.
    pub(super) async fn copy_share_settings(
        &self,
        source: &Source,
        topics: &[Arc<Topic>],
    ) -> Result<Vec<String>, String> {
        let ids = topics.iter().map(|topic| topic.id).collect_set();
        let starts = self.coordinators.inspect_all(Groups::copied_share_starts).await;
        let groups = starts.iter().filter(|(_, starts)| starts.keys().any(|id| ids.contains(&id.topic)));
        self.copy_settings_of(source, &Vec::from_iter(groups.map(|(group, _)| group.to_string()))).await
    }

    /// Copies the settings of the share groups that these offsets are about to create. After a failover, a group without its settings
    /// would drop failed records. If the source is lost, the offsets are still written, because a new group could skip all records.
    pub(super) async fn copy_settings_of_new_groups(&self, source: &Source, snapshot: &mut Snapshot) {
        let has_offsets = |group: &&Arc<str>| {
            snapshot.groups.get(*group).is_some_and(|it| it.values().any(Option::is_some))
        };
        let mut new = snapshot.share_groups.iter().filter(has_offsets).cloned().collect_set();
        if new.is_empty() {
            return;
        }
        for group in self.coordinators.inspect_all(|groups| groups.ids().cloned().collect()).await {
            new.remove(&group);
        }
        if new.is_empty() {
            return;
        }

        match self.copy_settings_of(source, &Vec::from_iter(new.iter().map(|group| group.to_string()))).await
        {
            Ok(warnings) => snapshot.warnings.extend(warnings),
            Err(error) => _ = snapshot.error.get_or_insert(error),
        }
    }

    async fn copy_settings_of(&self, source: &Source, groups: &[String]) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        for (group, settings) in source.group_settings(groups).await.map_err(|error| error.to_string())? {
            let problems = match settings {
                Ok(settings) => self.apply_settings(source, &group, settings).await?,
                Err(error) => {
                    vec![format!("the source's user needs DescribeConfigs on it: {}", explain(error))]
                }
            };
            warnings.extend(
                problems
                    .iter()
                    .map(|why| format!("share group {group:?} does not have the source's settings: {why}")),
            );
        }
        Ok(warnings)
    }

    async fn apply_settings(
        &self,
        source: &Source,
        group: &str,
        settings: BTreeMap<String, String>,
    ) -> Result<Vec<String>, String> {
        let metadata = &self.mirrors.cluster.metadata;
        let image = metadata.image();
        let mut problems = Vec::new();
        let mut set = BTreeMap::new();
        for (name, value) in settings {
            match keys::find(&name).map_err(String::from).and_then(|key| key.normalize(&value)) {
                Ok(value) => _ = set.insert(name, value),
                Err(why) => problems.push(why),
            }
        }

        // Both notes decide who can read the group's dead letters after a failover.
        let GroupNotes { copy_user: principal, mut automatic } = match set.is_empty() {
            true => GroupNotes::default(),
            false => source.group_notes(group).await.map_err(|error| error.to_string())?,
        };
        automatic.retain(|name| set.contains_key(name));
        let stored_automatic = image.automatic_settings(group).filter(|name| set.contains_key(*name));
        let has_other_automatic = stored_automatic.map(str::to_owned).collect_set() != automatic;
        let stored = image.group_overrides(group);
        let has_other_user = !principal.is_empty() && image.copy_user(group) != Some(&principal);
        let has_changes = set.iter().any(|(name, value)| has_other_user || stored.get(name) != Some(value));
        let has_others = !image.group_settings_beyond(group, &set).is_empty();
        // Copied settings must be removed, or equal ones must be noted as copies.
        let is_note_outdated = has_others == image.has_only_copied_settings(group);

        if is_note_outdated || has_changes || has_other_automatic {
            let request = MirrorRequest::CopyGroupSettings {
                group: group.to_owned(),
                settings: set.clone(),
                principal,
                automatic,
            };
            match metadata.propose(Request::Mirror(request)).await {
                Ok(_) => {}
                Err(ProposeError::Refused(why)) => problems.push(why.to_string()),
                Err(error) => return Err(error.to_string()),
            }
        }

        let others = metadata.image().group_settings_beyond(group, &set);
        problems.extend(others.iter().map(|name| format!("{name} is set only here")));
        Ok(problems)
    }
}
