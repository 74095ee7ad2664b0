//! AlterConfigs, which replaces all settings of a topic, broker or group, and IncrementalAlterConfigs, which changes some.

use std::collections::BTreeSet;

use kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse, alter_configs_response, incremental_alter_configs_response,
};
use quire_engine::controller::image::throttles::RATE_NAMES;
use quire_engine::controller::{AlterTopic, ChangeGroupConfig, check_topic_name};
use quire_engine::group_config::{describe, keys};
use quire_handlers::broker_config::{self, AlterBrokerConfig};
use quire_handlers::{group_config, topics};
use quire_protocol::acl::Operation;
use quire_protocol::dead_letter::{ORIGINS_SETTING, TOPIC_SETTING};
use quire_protocol::topic_config::{DELETION_PROTECTION, kafka, values};
use quire_protocol::{BrokerId, CollectBTree};

use super::entry::{self, BROKER, ConfigEntry, ConfigType, SOURCE_TOPIC, TOPIC};
use super::{brokers, groups};
use crate::client::Client;
use crate::concurrently::concurrently;
use crate::errors::{self, Failure, reject_duplicates};

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

#[derive(Clone, Copy)]
struct AlterOptions {
    /// Whether settings that are not named return to their defaults.
    replaces: bool,
    validate_only: bool,
}

/// Handles AlterConfigs, with one result for each resource.
pub(crate) async fn alter_configs(client: &Client, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let mode = AlterOptions { replaces: true, validate_only: request.validate_only };
    let resources =
        reject_duplicates(request.resources, |one| (one.resource_type, one.resource_name.clone()));
    let responses = concurrently(resources, |((kind, name), resource)| async move {
        let altering = async {
            let changes = resource?.configs.into_iter().map(|one| {
                AlterableConfig::default()
                    .with_config_operation(SET)
                    .with_name(one.name)
                    .with_value(one.value)
            });
            alter_resource(client, kind, &name, changes.collect(), mode).await
        };
        let (error_code, message) = Failure::code_and_message(altering.await.err());
        let response =
            alter_configs_response::AlterConfigsResourceResponse::default().with_resource_type(kind);
        response.with_resource_name(name).with_error_code(error_code).with_error_message(message)
    });
    AlterConfigsResponse::default().with_responses(responses.await)
}

/// Handles IncrementalAlterConfigs, with one result for each resource.
pub(crate) async fn alter_incrementally(
    client: &Client,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mode = AlterOptions { replaces: false, validate_only: request.validate_only };
    let resources =
        reject_duplicates(request.resources, |one| (one.resource_type, one.resource_name.clone()));
    let responses = concurrently(resources, |((kind, name), resource)| async move {
        let altering = async { alter_resource(client, kind, &name, resource?.configs, mode).await };
        let (error_code, message) = Failure::code_and_message(altering.await.err());
        let response = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(kind);
        response.with_resource_name(name).with_error_code(error_code).with_error_message(message)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.await)
}

async fn alter_resource(
    client: &Client,
    kind: i8,
    name: &str,
    changes: Vec<AlterableConfig>,
    mode: AlterOptions,
) -> Result<(), Failure> {
    match kind {
        TOPIC => alter_topic(client, name, changes, mode).await,
        entry::GROUP => alter_group(client, name, changes, mode).await,
        // Kafka's AlterConfigs does not know this type.
        entry::LOGGERS if mode.replaces => Err(entry::no_settings_error()),
        BROKER => {
            alter_broker(client, name, changes, mode).await.map_err(|failure| match failure.error_code {
                // Kafka has this code only for the settings of topics.
                errors::INVALID_CONFIG => Failure::new(errors::INVALID_REQUEST, failure.message),
                _ => failure,
            })
        }
        _ => {
            super::authorize(client, Operation::AlterConfigs, kind, name).and(Err(entry::no_settings_error()))
        }
    }
}

/// Alters one broker or, for the empty name, the defaults of all.
async fn alter_broker(
    client: &Client,
    name: &str,
    changes: Vec<AlterableConfig>,
    mode: AlterOptions,
) -> Result<(), Failure> {
    broker_config::check_may_alter(&client.caller).map_err(Failure::of_cluster)?;
    let mut alter = AlterBrokerConfig { validate_only: mode.validate_only, ..AlterBrokerConfig::default() };
    if !name.is_empty() {
        let not_a_number = |_| Failure::new(errors::INVALID_REQUEST, "a broker is named by its id");
        alter.throttles.broker = Some(BrokerId(name.parse().map_err(not_a_number)?));
    }
    let entries = brokers::topic_default_entries(&client.caller.image(), &client.caller.context.settings);
    if mode.replaces {
        let all = entries.iter().map(|entry| entry.name).chain(RATE_NAMES);
        all.for_each(|key| brokers::unset(&mut alter, key));
    }
    for (key, change) in reject_duplicates(changes, |change| change.name.to_string()) {
        match altered_value(&entries, &change?)? {
            Some(value) => brokers::set(&mut alter, &key, &value)?,
            None => brokers::unset(&mut alter, &key),
        }
    }
    broker_config::alter(&client.caller, alter).await.map_err(Failure::of_cluster)
}

async fn alter_group(
    client: &Client,
    name: &str,
    changes: Vec<AlterableConfig>,
    mode: AlterOptions,
) -> Result<(), Failure> {
    // This check has the error code for groups. The handler's refusal then concerns the dead-letter topic.
    super::authorize(client, Operation::AlterConfigs, entry::GROUP, name)?;
    let entries = groups::group_entries(describe(client.caller.image().group_overrides(name)));
    let mut alter = ChangeGroupConfig { group: name.to_owned(), ..ChangeGroupConfig::default() };
    for (key, change) in reject_duplicates(changes, |change| change.name.to_string()) {
        match altered_value(&entries, &change?)? {
            Some(value) => _ = alter.set.insert(key, value),
            None => alter.unset.push(key),
        }
    }
    if mode.replaces {
        // The settings that the group got at its creation are its defaults.
        let image = client.caller.image();
        let automatic = image.automatic_settings(name).collect_set();
        let all =
            keys::KEYS.iter().filter(|key| !automatic.contains(key.name)).map(|key| key.name.to_owned());
        alter.unset = all.filter(|key| !alter.set.contains_key(key)).collect();
    }
    match mode.validate_only {
        true => Ok(group_config::validate(&client.caller, alter)?),
        false => Ok(group_config::change(&client.caller, alter).await?),
    }
}

async fn alter_topic(
    client: &Client,
    name: &str,
    changes: Vec<AlterableConfig>,
    mode: AlterOptions,
) -> Result<(), Failure> {
    let topic = topics::find_for_admin(&client.caller, Operation::AlterConfigs, name)?
        .ok_or_else(|| missing_topic_error(name))?;
    let (image, entries) = (client.caller.image(), entry::topic_entries(&topic));
    let mut alter = AlterTopic { name: name.to_owned(), ..AlterTopic::default() };
    let mut deleted = BTreeSet::new();
    for (key, change) in reject_duplicates(changes, |change| change.name.to_string()) {
        match altered_value(&entries, &change?)? {
            Some(value) => _ = alter.set_config.insert(key, value),
            None => _ = deleted.insert(key),
        }
    }
    // Only the topic's own overrides are unset: an inherited `min.insync.replicas` stays. So does a protection that the
    // request does not mention, and so do the settings by which the brokers have made a dead-letter topic.
    let is_guarded = topic.letter_origins().next().is_some();
    let is_kept = |name: &str| {
        name == DELETION_PROTECTION
            || (is_guarded
                && [TOPIC_SETTING, ORIGINS_SETTING, quire_protocol::retry::GROUP_SETTING].contains(&name))
    };
    let own = entries
        .iter()
        .filter(|entry| entry.source == SOURCE_TOPIC && !alter.set_config.contains_key(entry.name));
    alter.unset_config = own
        .map(|entry| entry.name.to_owned())
        .filter(|name| (mode.replaces && !is_kept(name)) || deleted.contains(name))
        .collect();
    // Without a cluster default, an unset `min.insync.replicas` would be 1. It gets a new topic's value.
    let defaults = image.topic_defaults();
    let implied =
        defaults.of_new_topic(topic.replicas).into_iter().filter(|(key, _)| !defaults.0.contains_key(key));
    for (key, value) in implied.filter(|(key, _)| alter.unset_config.contains(key)) {
        alter.inherited.insert(key.clone());
        alter.set_config.insert(key, value);
    }
    alter.set_config = alter
        .set_config
        .into_iter()
        .map(|(key, value)| kafka::to_request(key, value, topic.replicas))
        .collect_map();
    match mode.validate_only {
        true => topics::preview_alter(&client.caller, alter).await?,
        false => topics::alter(&client.caller, alter).await?,
    };
    Ok(())
}

fn missing_topic_error(name: &str) -> Failure {
    match check_topic_name(name) {
        Ok(_) => entry::unknown_topic_error(),
        Err(_) if name.is_empty() => Failure::new(errors::INVALID_REQUEST, "the topic's name is empty"),
        Err(_) => entry::invalid_topic_error(),
    }
}

/// Returns a setting's new value; `None` resets it to its default.
fn altered_value(entries: &[ConfigEntry], change: &AlterableConfig) -> Result<Option<String>, Failure> {
    let value = match (change.config_operation, change.value.as_deref()) {
        (DELETE, _) => return Ok(None),
        (SET, Some(value)) => return Ok(Some(value.to_owned())),
        (APPEND | SUBTRACT, Some(value)) => value,
        (_, None) => return Err(Failure::new(errors::INVALID_REQUEST, "a setting has no value")),
        (other, _) => {
            return Err(Failure::new(
                errors::INVALID_REQUEST,
                format!("no operation has the number {other}"),
            ));
        }
    };
    let list =
        entries.iter().find(|entry| entry.name == change.name.as_str() && entry.kind == ConfigType::List);
    let list = list.ok_or_else(|| {
        Failure::new(errors::INVALID_CONFIG, "only lists can be appended to and subtracted from")
    })?;
    let mut all: Vec<&str> = split_list(&list.value).collect();
    if change.config_operation == APPEND {
        let mut seen: BTreeSet<&str> = all.iter().copied().collect_set();
        all.extend(split_list(value).filter(|item| seen.insert(item)));
    } else {
        let named: BTreeSet<&str> = split_list(value).collect_set();
        all.retain(|item| !named.contains(item));
    }
    Ok(Some(all.join(",")))
}

fn split_list(list: &str) -> impl Iterator<Item = &str> {
    values::items(list).filter(|item| !item.is_empty())
}
