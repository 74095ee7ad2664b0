//! A source's topic settings, permissions, users and quotas.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::{
    DescribeAclsRequest, DescribeClientQuotasRequest, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribeUserScramCredentialsRequest,
};
use quire_engine::controller::image::logins::ScramMechanism;
use quire_kafka::Call;
use quire_kafka::SaslMechanism;
use quire_protocol::{CollectBTree, limits, topic_config};

use super::{Connection, NO_VALID_RESULT, ResponseError, Source, SourceError, check_code, wire_name};

const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;
/// The sources of settings that were set for their topic or group.
const TOPIC_OVERRIDE: i8 = 1;
const GROUP_OVERRIDE: i8 = 8;
/// The value of each field of an ACL filter that matches everything.
const ANY: i8 = 1;
const TOPICS_AT_ONCE: usize = 500;

type DescribedSettings = BTreeMap<String, Result<SourceTopicSettings, ResponseError>>;
type SettingsByName = BTreeMap<String, Result<BTreeMap<String, String>, ResponseError>>;

/// The settings of a source's topic.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SourceTopicSettings {
    /// The effective value of each setting that has one.
    pub values: BTreeMap<String, String>,
    /// The settings that were set on the topic. The other values are the source's defaults.
    pub own: BTreeSet<String>,
}

/// An ACL, with the numbers of Kafka's protocol.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceAcl {
    /// Kafka's `ResourceType`.
    pub resource_type: i8,
    /// A name, a prefix or `*`.
    pub resource_name: String,
    /// Kafka's `PatternType`.
    pub pattern_type: i8,
    /// With its type, as in `User:billing`.
    pub principal: String,
    /// An address or `*`.
    pub host: String,
    /// Kafka's `AclOperation`.
    pub operation: i8,
    /// Kafka's `AclPermissionType`.
    pub permission_type: i8,
}

/// The quotas of one entity.
#[derive(Debug, Clone, PartialEq)]
pub struct SourceQuota {
    /// The type and name of each part; `None` is the type's default.
    pub entity: Vec<(String, Option<String>)>,
    /// The name and value of each quota.
    pub values: Vec<(String, f64)>,
}

impl Source {
    /// Returns the effective settings of each topic. Settings without a value are absent.
    pub async fn topic_settings(
        &self,
        topics: &[String],
    ) -> Result<BTreeMap<String, Result<BTreeMap<String, String>, ResponseError>>, SourceError> {
        self.describe_topic_settings(topics).await.map(values_only)
    }

    /// Like [`Source::topic_settings`], and also says which values are the topic's own.
    pub async fn describe_topic_settings(
        &self,
        topics: &[String],
    ) -> Result<BTreeMap<String, Result<SourceTopicSettings, ResponseError>>, SourceError> {
        self.settings_of(TOPIC_RESOURCE, topics).await
    }

    /// Returns the defaults that were set for the whole cluster, under the names of their topic settings.
    /// The result is empty if the user may not read them.
    pub async fn topic_defaults(&self) -> Result<BTreeMap<String, String>, SourceError> {
        let mut described = self.settings_of(BROKER_RESOURCE, &[String::new()]).await?;
        let values = described.remove("").and_then(Result::ok).unwrap_or_default().values;
        let defaults = topic_config::SETTINGS.iter().filter_map(|setting| {
            Some((setting.name.to_owned(), values.get(setting.kafka_default_name?)?.clone()))
        });
        Ok(defaults.collect_map())
    }

    /// Returns the settings that were set for each group.
    pub async fn group_settings(&self, groups: &[String]) -> Result<SettingsByName, SourceError> {
        self.settings_of(GROUP_RESOURCE, groups).await.map(values_only)
    }

    async fn settings_of(&self, kind: i8, names: &[String]) -> Result<DescribedSettings, SourceError> {
        let mut results = DescribedSettings::new();
        for chunk in names.chunks(TOPICS_AT_ONCE) {
            let response = self.describe(&settings_request(kind, chunk), "read settings", |_| 0).await?;
            results.extend(parse_response(kind, chunk, response));
        }
        Ok(results)
    }

    /// Returns all ACLs, sorted. Fails with `SecurityDisabled` if the source has no authorizer.
    pub async fn acls(&self) -> Result<Vec<SourceAcl>, SourceError> {
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(ANY)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        let response = self.describe(&request, "describe ACLs", |response| response.error_code).await?;
        // Each ACL gets a copy of its resource's name.
        let copied: usize = response
            .resources
            .iter()
            .map(|resource| resource.resource_name.len() * resource.acls.len())
            .sum();
        if copied > limits::SOURCE_DECODED_BYTES_MAX {
            return Err(self.error("its ACLs are too large to read", None));
        }
        let acls = response.resources.iter().flat_map(|resource| {
            resource.acls.iter().map(|acl| SourceAcl {
                resource_type: resource.resource_type,
                resource_name: resource.resource_name.to_string(),
                pattern_type: resource.pattern_type,
                principal: acl.principal.to_string(),
                host: acl.host.to_string(),
                operation: acl.operation,
                permission_type: acl.permission_type,
            })
        });
        Ok(acls.collect_set().into_iter().collect())
    }

    /// Returns the users that have SCRAM credentials, with their mechanisms. It needs Kafka 2.7.
    pub async fn scram_users(&self) -> Result<BTreeMap<String, Vec<&'static str>>, SourceError> {
        // An empty list means all users. So does null, but Kafka 4.4 then sends no response to a user without the permission.
        let request = DescribeUserScramCredentialsRequest::default().with_users(Some(Vec::new()));
        let response = self.describe(&request, "describe users", |response| response.error_code).await?;
        let users = response.results.iter().filter(|user| user.error_code == 0).map(|user| {
            let hashes = user
                .credential_infos
                .iter()
                .filter_map(|info| ScramMechanism::from_number(info.mechanism.into()));
            (user.user.to_string(), hashes.map(|hash| SaslMechanism::Scram(hash).name()).collect())
        });
        Ok(users.collect_map())
    }

    /// Returns the quotas of users and clients. It needs Kafka 2.6.
    pub async fn quotas(&self) -> Result<Vec<SourceQuota>, SourceError> {
        let request = DescribeClientQuotasRequest::default();
        let response = self.describe(&request, "describe quotas", |response| response.error_code).await?;
        let quotas = response.entries.iter().flatten().map(|entry| {
            let parts = entry
                .entity
                .iter()
                .map(|part| (part.entity_type.to_string(), part.entity_name.as_deref().map(str::to_owned)));
            let values = entry.values.iter().map(|quota| (quota.key.to_string(), quota.value));
            SourceQuota { entity: parts.collect(), values: values.collect() }
        });
        Ok(quotas.collect())
    }

    /// Sends a request to any broker.
    async fn describe<Q: Call + Clone>(
        &self,
        request: &Q,
        action: &str,
        error_code: fn(&Q::Response) -> i16,
    ) -> Result<Q::Response, SourceError> {
        let attempt = |at| async move {
            let response = self.call(&at, &|_| request.clone()).await?;
            self.broker(&at).check(action, error_code(&response)).map(|()| response)
        };
        self.try_brokers(attempt).await
    }
}

impl Connection {
    /// Like [`Source::describe_topic_settings`], from the metadata of this broker.
    pub async fn topic_settings(&mut self, topics: &[String]) -> Result<DescribedSettings, SourceError> {
        let mut results = DescribedSettings::new();
        for chunk in topics.chunks(TOPICS_AT_ONCE) {
            let response = self.call(settings_request(TOPIC_RESOURCE, chunk)).await?;
            results.extend(parse_response(TOPIC_RESOURCE, chunk, response));
        }
        Ok(results)
    }
}

fn settings_request(kind: i8, names: &[String]) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default().with_resource_type(kind).with_configuration_keys(None);
    let resources = names.iter().map(|name| resource.clone().with_resource_name(wire_name(name)));
    DescribeConfigsRequest::default().with_resources(resources.collect())
}

/// Returns a result for each of the names.
fn parse_response(kind: i8, names: &[String], response: DescribeConfigsResponse) -> DescribedSettings {
    let mut results = names.iter().map(|name| (name.clone(), Err(NO_VALID_RESULT))).collect_map();
    for mut described in response.results {
        described.configs.retain(|it| kind != GROUP_RESOURCE || it.config_source == GROUP_OVERRIDE);
        if let Some(result) = results.get_mut(described.resource_name.as_str()) {
            *result = parse_settings(&described);
        }
    }
    results
}

fn values_only(all: DescribedSettings) -> SettingsByName {
    all.into_iter().map(|(name, settings)| (name, settings.map(|settings| settings.values))).collect_map()
}

fn parse_settings(described: &DescribeConfigsResult) -> Result<SourceTopicSettings, ResponseError> {
    check_code(described.error_code)?;
    let settings = described
        .configs
        .iter()
        .filter_map(|config| Some((config.name.to_string(), config.value.as_ref()?.to_string())));
    let own = described.configs.iter().filter(|config| config.config_source == TOPIC_OVERRIDE);
    Ok(SourceTopicSettings {
        values: settings.collect_map(),
        own: own.map(|config| config.name.to_string()).collect_set(),
    })
}
