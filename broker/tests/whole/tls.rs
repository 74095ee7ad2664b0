//! Authentication: by default, only certificates from the broker's own certificate authority are accepted.

use std::assert_matches;

use anyhow::Result;
use prost::Message;
use quire_broker::Broker;
use quire_protocol::rpc::control::change_user_request::Change;
use quire_protocol::rpc::control::{
    CertifyUserRequest, ChangeUserRequest, HelloRequest, Request, request, response,
};
use quire_protocol::stream::StreamKind;

use crate::support::{RawClient, read_response, start, start_connected};

/// Returns the principal that these credentials get, if they are accepted. Under TLS 1.3 a client sees a
/// rejection only at its first request.
async fn principal_of(broker: &Broker, authority: &str, identity: Option<(&str, &str)>) -> Option<String> {
    let client = RawClient::connect_as(broker.address(), authority, identity).await.ok()?;
    let hello = HelloRequest { version_min: 1, version_max: 1, ..HelloRequest::default() };
    match client.rpc(request::Body::Hello(hello)).await.ok()? {
        response::Body::Hello(hello) => Some(hello.principal),
        _ => None,
    }
}

#[tokio::test]
async fn only_certificates_of_the_cluster_authority_are_accepted() -> Result<()> {
    let (ours, theirs) = (start().await?, start().await?);
    let (own, foreign) = (ours.broker.credentials(), theirs.broker.credentials());
    let identity = Some((own.certificate_pem.as_str(), own.key_pem.as_str()));
    assert_eq!(principal_of(&ours.broker, &own.authority_pem, identity).await.as_deref(), Some("admin"));
    assert_eq!(principal_of(&ours.broker, &own.authority_pem, None).await, None, "no certificate");
    let stranger = Some((foreign.certificate_pem.as_str(), foreign.key_pem.as_str()));
    let principal = principal_of(&ours.broker, &own.authority_pem, stranger).await;
    assert_eq!(principal, None, "another authority's client");
    let principal = principal_of(&ours.broker, &foreign.authority_pem, identity).await;
    assert_eq!(principal, None, "another authority's broker");
    Ok(())
}

#[tokio::test]
async fn anonymous_clients_are_accepted_when_enabled() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = Broker::builder().data_dir(dir.path()).shards(1).anonymous(true).start().await?;
    let authority = broker.credentials().authority_pem;
    assert_eq!(principal_of(&broker, &authority, None).await.as_deref(), Some("anonymous"));
    Ok(())
}

#[tokio::test]
async fn a_revoked_administrator_gets_no_certificate_on_a_stream_that_was_open() -> Result<()> {
    let (_started, client) = start_connected().await?;
    let certify = CertifyUserRequest { name: "admin".into(), public_key: vec![4; 65], is_new: false };
    let certify = request::Body::CertifyUser(certify);
    let bytes = Request { body: Some(certify.clone()) }.encode_to_vec();
    let (mut send, mut recv) = client.connection.open_bi().await?;
    send.write_all(&[&StreamKind::Rpc.prefix()[..], &(bytes.len() as u32).to_le_bytes()].concat()).await?;
    assert_matches!(client.rpc(certify).await?, response::Body::CertifyUser(_));

    let revoke = ChangeUserRequest { name: "admin".into(), change: Some(Change::Revoke(true)) };
    client.rpc(request::Body::ChangeUser(revoke)).await?;
    // The connection may be closed by now, which also rejects the request.
    let _ = send.write_all(&bytes).await;
    let answer = read_response(&mut recv).await.ok().and_then(|response| response.body);
    assert_matches!(answer, None | Some(response::Body::Error(_)));
    Ok(())
}
