//! A scripted broker.

use bytes::Bytes;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use kafka_protocol::protocol::{Decodable, Encodable, decode_request_header_from_buffer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::stream::Socket;

pub struct MockRequest {
    pub key: ApiKey,
    pub version: i16,
    body: Bytes,
}

impl MockRequest {
    pub fn decode<Q: Decodable>(&self) -> Q {
        Q::decode(&mut self.body.clone(), self.version).expect("the request is valid")
    }

    pub fn reply(&self, response: impl Encodable) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        response.encode(&mut bytes, self.version).expect("the response is valid");
        Some(bytes)
    }
}

/// Serves one connection until `respond` returns no body. An old broker offers only the client's lowest versions.
pub async fn serve(
    mut socket: impl Socket,
    is_old: bool,
    mut respond: impl FnMut(&MockRequest) -> Option<Vec<u8>>,
) -> Option<()> {
    loop {
        let mut body = vec![0; socket.read_u32().await.ok()? as usize];
        socket.read_exact(&mut body).await.ok()?;
        let mut body = Bytes::from(body);
        let header = decode_request_header_from_buffer(&mut body).ok()?;
        let key = ApiKey::try_from(header.request_api_key).ok()?;
        let version = header.request_api_version;
        let request = MockRequest { key, version, body };
        let response =
            if key == ApiKey::ApiVersions { request.reply(versions(is_old)) } else { respond(&request) }?;
        let tags = &[0][..key.response_header_version(version) as usize];
        let len = (4 + tags.len() + response.len()) as u32;
        socket
            .write_all(&[&len.to_be_bytes(), &header.correlation_id.to_be_bytes(), tags, &response].concat())
            .await
            .ok()?;
    }
}

#[inline]
fn versions(is_old: bool) -> ApiVersionsResponse {
    let apis = super::all_calls().map(|call| {
        ApiVersion::default().with_api_key(call.key).with_max_version(if is_old {
            *call.versions.start()
        } else {
            99
        })
    });
    ApiVersionsResponse::default().with_api_keys(apis.into())
}
