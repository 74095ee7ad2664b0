//! ApiVersions, the first request of every client.

use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};

use super::api::{self, API_VERSIONS, APIS, Api, EncodedResponse, RequestHeader};
use super::errors;
use super::frames::{CloseReason, Request};

pub(super) fn respond(request: &mut Request) -> Result<EncodedResponse<'static>, CloseReason> {
    let head = RequestHeader::of(request);
    if !head.api.supports_version(head.version) {
        return head.encode_as_version(0, &unsupported_response());
    }
    let message: ApiVersionsRequest = api::decode(request)?;
    let (name, version) = (&*message.client_software_name, &*message.client_software_version);
    tracing::debug!(client = request.client_id, name, version, "a Kafka client asked for the API versions");
    head.encode(&ApiVersionsResponse::default().with_api_keys(APIS.iter().map(version_range).collect()))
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
