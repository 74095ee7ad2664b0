//! Plans the changes of topics.

use std::collections::BTreeMap;

use quire_client::{NewTopic, TopicAlteration, TopicDescription};
use quire_command::output::counted;
use quire_command::topic::settings::{
    CLEANUP_POLICY_KEY, MIN_IN_SYNC, default_with_key_index, is_protected, is_refused_by_protection,
    key_index_warning, may_delete_records, meaning,
};
use quire_protocol::limits;
use quire_protocol::topic_config::kafka::REQUESTED;
use quire_protocol::topic_config::{
    DELETION_PROTECTION, THROTTLED_FOLLOWERS, THROTTLED_LEADERS, TopicConfig,
};

use super::{Planner, Prune};
use quire_protocol::{dead_letter, retry};

use crate::apply::change::{Change, FieldChange, Request};
use crate::apply::declaration::DeclaredTopic;
use crate::apply::document::Problem;

/// Brokers and reassignments set these, so a file that lacks them says nothing about them. Protection ends only by an explicit change.
const NEVER_RESET: [&str; 7] = [
    MIN_IN_SYNC,
    THROTTLED_FOLLOWERS,
    THROTTLED_LEADERS,
    DELETION_PROTECTION,
    dead_letter::TOPIC_SETTING,
    dead_letter::ORIGINS_SETTING,
    retry::GROUP_SETTING,
];

impl Planner<'_> {
    pub(super) fn plan_topics(&mut self) {
        let (declared, cluster) = (self.declared, self.cluster);
        let brokers = counted(cluster.brokers.into(), "broker");
        let mut total: u64 =
            cluster.topics.values().map(|it| it.partitions.len() as u64 * u64::from(it.replicas)).sum();
        let total_max = (limits::BROKER_PARTITIONS_MAX as u64 * u64::from(cluster.brokers)).max(total);
        for (name, wanted) in &declared.topics {
            let problem = |why| Problem { at: wanted.at, what: format!("topic {name}: {why}") };
            let existing = cluster.topics.get(name);
            let before = existing.map(|topic| (topic.partitions.len() as u32, topic.replicas));
            let default = |key| cluster.defaults.get(key).and_then(|count| count.parse().ok()).unwrap_or(1);
            let (partitions, replicas) =
                before.unwrap_or_else(|| (default("partitions"), default("replicas")));
            let (partitions, replicas) =
                (wanted.partitions.unwrap_or(partitions), wanted.replicas.unwrap_or(replicas));
            let added = (partitions * replicas)
                .saturating_sub(before.map_or(0, |(partitions, replicas)| partitions * replicas));
            total += u64::from(added);
            if added > 0 && replicas > cluster.brokers {
                self.plan
                    .waiting_for_brokers
                    .push(problem(format!("it needs {replicas} replicas, and the cluster has {brokers}")));
            } else if added > 0 && total > total_max {
                let why = format!("{brokers} can hold {total_max} replicas, and this topic makes it {total}");
                self.plan.waiting_for_brokers.push(problem(why));
            }
            let planned = check_min_in_sync(wanted, replicas).and_then(|()| match existing {
                Some(topic) => self.alter_topic(topic, wanted),
                None => self.create_topic(name, wanted, (partitions, replicas)),
            });
            self.plan.problems.extend(planned.err().map(problem));
        }
        if self.prune.contains(&Prune::Topics) {
            // Brokers and tools keep their state in topics such as `__consumer_offsets` and `_schemas`.
            let extra = cluster
                .topics
                .keys()
                .filter(|name| !declared.topics.contains_key(*name) && !name.starts_with('_'));
            let delete = |name: &String| Change {
                may_lose_data: true,
                ..Change::new(name, Request::DeleteTopic, Vec::new())
            };
            let (kept, deleted): (Vec<_>, Vec<_>) =
                extra.partition(|name| is_protected(&cluster.topics[*name]));
            self.plan.warnings.extend(
                kept.iter().map(|name| format!("topic {name}: it is protected, so it is not pruned")),
            );
            self.plan.changes.extend(deleted.into_iter().map(delete));
        }
    }

    fn create_topic(
        &mut self,
        name: &str,
        wanted: &DeclaredTopic,
        (partitions, replicas): (u32, u32),
    ) -> Result<(), String> {
        let mut topic = NewTopic::new(name).partitions(partitions);
        // A count that the file does not declare grows with the cluster.
        if let Some(replicas) = wanted.replicas {
            topic = topic.replicas(replicas);
        }
        let mut fields = vec![
            FieldChange::new("partitions", None, Some(partitions)),
            FieldChange::new("replicas", None, Some(replicas)),
        ];
        for (key, value) in &wanted.config {
            topic = topic.config(key, value);
            self.warn_of_missing_unit(name, wanted, key);
            fields.push(FieldChange::new(key, None, Some(value)));
        }
        config_after(&self.cluster.defaults, &fields)?;
        self.plan.changes.push(Change::new(name, Request::CreateTopic(topic), fields));
        Ok(())
    }

    fn alter_topic(&mut self, topic: &TopicDescription, wanted: &DeclaredTopic) -> Result<(), String> {
        let name = &topic.name;
        let replica_change = wanted.replicas.and_then(|replicas| change_replicas(topic, replicas));
        let (mut alteration, mut fields) = (TopicAlteration::new(name), Vec::new());
        for (key, value) in &wanted.config {
            // A change of the replicas adjusts the minimum, so the declared value is set again.
            let is_adjusted = key == MIN_IN_SYNC && replica_change.is_some();
            if current_value(topic, key) != Some(value) || is_adjusted {
                alteration = alteration.set(key, value);
                self.warn_of_missing_unit(name, wanted, key);
                fields.push(FieldChange::new(key, current_value(topic, key), Some(value)));
                self.plan
                    .warnings
                    .extend(key_index_warning(topic, key, value).map(|why| format!("topic {name}: {why}")));
            }
        }
        for field in self.resets(topic, wanted) {
            alteration = alteration.unset(&field.key);
            fields.push(field);
        }
        if let Some(field) = fields
            .iter()
            .find(|it| it.from != it.to && is_refused_by_protection(topic, &it.key, it.to.as_deref()))
        {
            return Err(format!(
                "it is protected; set {DELETION_PROTECTION} to false in an earlier run, and then change {}",
                field.key
            ));
        }
        let keeps_key_index = config_after(&topic.config, &fields)?.has_key_index
            && config_after(&topic.config, &[])?.has_key_index;
        let have = topic.partitions.len() as u32;
        if let Some(partitions) = wanted.partitions.filter(|partitions| *partitions != have) {
            if partitions < have {
                return Err(format!(
                    "it has {have} partitions, and partitions cannot be removed; declare {have} or more"
                ));
            }
            if keeps_key_index {
                return Err("partitions cannot be added while key.index.enable is on".to_owned());
            }
            alteration = alteration.partitions(partitions);
            fields.insert(0, FieldChange::new("partitions", Some(have), Some(partitions)));
            self.plan.warnings.insert(format!(
                "topic {name}: with more partitions, keys map to other partitions than before"
            ));
        }
        self.plan.changes.extend(replica_change);
        if !fields.is_empty() {
            let new_policy = fields.iter().find(|field| field.key == CLEANUP_POLICY_KEY);
            let policy =
                new_policy.map_or(current_value(topic, CLEANUP_POLICY_KEY), |field| field.to.as_ref());
            let may_lose_data = fields.iter().any(|it| {
                it.from.as_ref().is_some_and(|from| {
                    may_delete_records(&it.key, from, it.to.as_deref(), policy.map(String::as_str))
                })
            });
            self.plan
                .changes
                .push(Change { may_lose_data, ..Change::new(name, Request::AlterTopic(alteration), fields) });
        }
        Ok(())
    }

    fn warn_of_missing_unit(&mut self, name: &str, wanted: &DeclaredTopic, key: &str) {
        self.plan.warnings.extend(wanted.unit_warnings.get(key).map(|why| format!("topic {name}: {why}")));
    }

    /// Returns the settings that pruning resets to the cluster's defaults.
    ///
    /// A value that equals the default is among them, because a later run would otherwise reset it once the default has changed.
    fn resets(&self, topic: &TopicDescription, wanted: &DeclaredTopic) -> Vec<FieldChange> {
        if !self.prune.contains(&Prune::Settings) {
            return Vec::new();
        }
        let set = topic.config.keys().filter(|key| topic.overrides.contains_key(*key));
        set.filter(|key| !wanted.config.contains_key(*key) && !NEVER_RESET.contains(&key.as_str()))
            .map(|key| {
                let default = self.cluster.defaults.get(key).map(String::as_str);
                FieldChange::reset(
                    key,
                    current_value(topic, key).map(String::as_str),
                    default_with_key_index(topic, key).or(default),
                )
            })
            .collect()
    }
}

/// Compares each partition, so that a run continues a change that was interrupted.
fn change_replicas(topic: &TopicDescription, wanted: u32) -> Option<Change> {
    let counts =
        topic.partitions.iter().map(|it| it.replicas.len().saturating_sub(it.removing_replicas.len()) as u32);
    let have = counts.filter(|count| *count != wanted).max()?;
    let fields = vec![FieldChange::new("replicas", Some(have), Some(wanted))];
    Some(Change {
        may_lose_data: wanted < have,
        ..Change::new(&topic.name, Request::SetReplicas(wanted), fields)
    })
}

/// Prefers the value that a Kafka client requested. An empty cleanup policy is one, and replacing it turns retention on.
fn current_value<'a>(topic: &'a TopicDescription, key: &str) -> Option<&'a String> {
    topic.config.get(&format!("{key}{REQUESTED}")).or_else(|| topic.config.get(key))
}

fn check_min_in_sync(wanted: &DeclaredTopic, replicas: u32) -> Result<(), String> {
    match wanted.config.get(MIN_IN_SYNC).filter(|min| min.parse().is_ok_and(|min: u32| min > replicas)) {
        Some(min) => {
            Err(format!("{MIN_IN_SYNC} = {min} is more than its {}", counted(replicas.into(), "replica")))
        }
        None => Ok(()),
    }
}

/// Fails if the changed settings contradict the others.
fn config_after(before: &BTreeMap<String, String>, fields: &[FieldChange]) -> Result<TopicConfig, String> {
    let changed = fields.iter().filter_map(|field| Some((field.key.clone(), field.to.clone()?)));
    let mut settings = before.clone();
    settings.extend(changed);
    settings.retain(|key, _| meaning(key).is_some());
    TopicConfig::with_overrides(&settings)
        .and_then(|config| config.check().map(|()| config))
        .map_err(|why| why.to_string())
}
