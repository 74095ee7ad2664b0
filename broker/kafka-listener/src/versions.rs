//! ApiVersions, the first request of every client. `kafka-features` reads the feature levels from it.

use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use quire_engine::controller::{Image, Level};

use super::api::{self, API_VERSIONS, APIS, Api, EncodedResponse, RequestHeader};
use super::client::Client;
use super::errors;
use super::frames::{CloseReason, Request};

/// Clients of earlier versions cannot parse a feature whose lowest supported level is 0.
const LEVEL_ZERO_SINCE: i16 = 4;
const TRANSACTION_FEATURE: &str = "transaction.version";
/// At this level, clients that know KIP-890 use it.
const TRANSACTION_VERSION: i16 = 2;
/// At this level, share groups have dead letters (KIP-1191).
const SHARE_VERSION: i16 = 2;

/// Responds to a client that has not logged in. It gets only the transaction protocol, because franz-go does not ask again.
pub(super) fn respond(request: &mut Request) -> Result<EncodedResponse<'static>, CloseReason> {
    let response = ApiVersionsResponse::default()
        .with_finalized_features_epoch(0)
        .with_finalized_features(vec![finalized_feature(TRANSACTION_FEATURE, TRANSACTION_VERSION)]);
    respond_with(request, response)
}

pub(super) fn respond_with_features(
    client: &Client,
    request: &mut Request,
) -> Result<EncodedResponse<'static>, CloseReason> {
    // Clients keep the levels with the highest epoch, so the image must be at least as new as the epoch.
    let epoch = client.caller.context.applied_metadata_index();
    let mut response = ApiVersionsResponse::default().with_finalized_features_epoch(epoch as i64);
    for (name, supported, finalized) in list_features(&client.caller.image()) {
        if request.version >= LEVEL_ZERO_SINCE {
            let key = SupportedFeatureKey::default().with_name(name.into());
            response.supported_features.push(key.with_max_version(supported));
        }
        response.finalized_features.push(finalized_feature(name, finalized));
    }
    respond_with(request, response)
}

/// Returns each feature's name, its highest level in this broker, and its level in the cluster. Kafka's other features are
/// absent, because clients would expect the requests that come with them.
fn list_features(image: &Image) -> [(&'static str, i16, i16); 4] {
    [
        ("group.version", 1, 1),
        ("quire.feature.level", Level::CURRENT.0 as i16, image.level().0 as i16),
        ("share.version", SHARE_VERSION, SHARE_VERSION),
        (TRANSACTION_FEATURE, TRANSACTION_VERSION, TRANSACTION_VERSION),
    ]
}

fn finalized_feature(name: &'static str, level: i16) -> FinalizedFeatureKey {
    FinalizedFeatureKey::default()
        .with_name(name.into())
        .with_min_version_level(level)
        .with_max_version_level(level)
}

fn respond_with(
    request: &mut Request,
    response: ApiVersionsResponse,
) -> Result<EncodedResponse<'static>, CloseReason> {
    let head = RequestHeader::of(request);
    if !head.api.supports_version(head.version) {
        return head.encode_as_version(0, &unsupported_response());
    }
    let message: ApiVersionsRequest = api::decode(request)?;
    let (name, version) = (&*message.client_software_name, &*message.client_software_version);
    tracing::debug!(client = &*request.client_id, name, version, "a Kafka client asked for the API versions");
    let own = (&*request.client_id == quire_kafka::standby::CLIENT_ID).then_some(&api::STANDBY);
    head.encode(&response.with_api_keys(APIS.iter().chain(own).map(version_range).collect()))
}

/// Builds the response to an unsupported ApiVersions version. It is sent as version 0, which every client can
/// parse, and lists the versions to retry with.
fn unsupported_response() -> ApiVersionsResponse {
    let own = APIS.iter().filter(|api| api.key == API_VERSIONS).map(version_range).collect();
    ApiVersionsResponse::default().with_error_code(errors::UNSUPPORTED_VERSION).with_api_keys(own)
}

fn version_range(api: &Api) -> ApiVersion {
    ApiVersion::default()
        .with_api_key(api.key)
        .with_min_version(api.advertised_from)
        .with_max_version(api.until)
}
