//! DescribeConfigs and ListConfigResources for topics, brokers and groups. Every described topic setting is accepted by AlterConfigs.

mod alter;
mod brokers;
mod entry;
mod groups;

use std::collections::BTreeSet;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::list_config_resources_response::ConfigResource;
use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use quire_engine::controller::check_topic_name;
use quire_engine::controller::image::acls::Resource;
use quire_handlers::{describe, group_config};
use quire_protocol::acl::Operation;

use super::client::Client;
use super::errors::{self, Failure};
pub(super) use alter::{alter_configs, alter_incrementally};
pub(super) use entry::topic_entries;
use entry::{BROKER, ConfigEntry, GROUP, TOPIC};

/// Handles DescribeConfigs, with one result for each distinct resource.
pub(super) fn describe(client: &Client, request: DescribeConfigsRequest) -> DescribeConfigsResponse {
    let mut seen = BTreeSet::new();
    let resources =
        request.resources.iter().filter(|one| seen.insert((one.resource_type, &one.resource_name)));
    let results = resources.map(|resource| {
        let result = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        match resource_entries(client, resource) {
            Ok(mut entries) => {
                entries.retain(|entry| keys.is_empty() || keys.iter().any(|key| key.as_str() == entry.name));
                let written = entries.into_iter().map(|entry| {
                    let is_read_only = match resource.resource_type {
                        BROKER => brokers::is_read_only(&resource.resource_name, entry.name),
                        GROUP => false,
                        _ => entry.is_read_only(),
                    };
                    encode_entry(entry, &request).with_read_only(is_read_only)
                });
                result.with_error_message(None).with_configs(written.collect())
            }
            Err(failure) => {
                result.with_error_code(failure.error_code).with_error_message(Some(failure.message.into()))
            }
        }
    });
    DescribeConfigsResponse::default().with_results(results.collect())
}

/// Handles ListConfigResources: the groups that have settings, the topics, and the brokers that are up. No types mean all.
pub(super) fn list_resources(
    client: &Client,
    request: &ListConfigResourcesRequest,
    version: i16,
) -> ListConfigResourcesResponse {
    let (image, kinds) = (client.caller.image(), &request.resource_types);
    let Ok(topics) = describe::cluster_topics(&client.caller, &image, Operation::DescribeConfigs) else {
        return ListConfigResourcesResponse::default().with_error_code(errors::CLUSTER_AUTHORIZATION_FAILED);
    };
    let is_known =
        |kind: &i8| [TOPIC, BROKER, GROUP].contains(kind) || entry::RESOURCES_WITHOUT_SETTINGS.contains(kind);
    if !kinds.iter().all(is_known) {
        return ListConfigResourcesResponse::default().with_error_code(errors::UNSUPPORTED_VERSION);
    }
    // Version 0 lists only subscriptions to client metrics.
    let is_wanted = |kind| version >= 1 && (kinds.is_empty() || kinds.contains(&kind));
    let resource = |kind, name: String| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(name.into())
    };
    let mut resources = Vec::new();
    if is_wanted(GROUP) {
        resources.extend(group_config::list(&client.caller).into_iter().map(|group| resource(GROUP, group)));
    }
    if is_wanted(BROKER) {
        let brokers = image.brokers().filter(|broker| broker.is_active());
        resources.extend(brokers.map(|broker| resource(BROKER, broker.id.to_string())));
    }
    if is_wanted(TOPIC) {
        resources.extend(topics.map(|topic| resource(TOPIC, topic.name.to_string())));
    }
    ListConfigResourcesResponse::default().with_config_resources(resources)
}

/// Fails without the permission for a resource's settings, even if it has none here.
fn authorize(client: &Client, operation: Operation, kind: i8, name: &str) -> Result<(), Failure> {
    let (resource, error_code) = match kind {
        TOPIC => (Resource::Topic(name), errors::TOPIC_AUTHORIZATION_FAILED),
        GROUP => (Resource::Group(name), errors::GROUP_AUTHORIZATION_FAILED),
        _ => (Resource::Cluster, errors::CLUSTER_AUTHORIZATION_FAILED),
    };
    match describe::admits(&client.caller, &client.caller.image(), operation, resource) {
        true => Ok(()),
        false => Err(Failure::new(error_code, format!("the permission {} is missing", operation.name()))),
    }
}

fn resource_entries(
    client: &Client,
    resource: &DescribeConfigsResource,
) -> Result<Vec<ConfigEntry>, Failure> {
    let (image, name) = (client.caller.image(), resource.resource_name.as_str());
    authorize(client, Operation::DescribeConfigs, resource.resource_type, name)?;
    match resource.resource_type {
        TOPIC if check_topic_name(name).is_err() => Err(entry::invalid_topic_error()),
        TOPIC => {
            let topic = image.topic_named(name).ok_or_else(entry::unknown_topic_error)?;
            Ok(entry::topic_entries_with_defaults(topic, image.topic_defaults()))
        }
        GROUP => Ok(groups::group_entries(group_config::describe(&client.caller, name)?)),
        BROKER => brokers::broker_entries(client, &image, name),
        kind if entry::RESOURCES_WITHOUT_SETTINGS.contains(&kind) => Ok(Vec::new()),
        _ => Err(entry::no_settings_error()),
    }
}

fn encode_entry(entry: ConfigEntry, request: &DescribeConfigsRequest) -> DescribeConfigsResourceResult {
    let synonym = |value: String, source| {
        // A topic's default is a setting of the brokers.
        let of_brokers = brokers::kafka_default_name(entry.name).filter(|_| source != entry::SOURCE_TOPIC);
        DescribeConfigsSynonym::default()
            .with_name(of_brokers.unwrap_or(entry.name).into())
            .with_value(Some(value.into()))
            .with_source(source)
    };
    let mut synonyms = Vec::new();
    if request.include_synonyms {
        synonyms.push(synonym(entry.value.clone(), entry.source));
        synonyms.extend(entry.overridden.into_iter().rev().map(|(value, source)| synonym(value, source)));
    }
    DescribeConfigsResourceResult::default()
        .with_name(entry.name.into())
        .with_value(Some(entry.value.into()))
        .with_config_source(entry.source)
        .with_config_type(entry.kind as i8)
        .with_synonyms(synonyms)
        .with_documentation(request.include_documentation.then(|| entry.doc.into()))
}
