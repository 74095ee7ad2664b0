//! Logins with OAuth tokens, and re-authentication. The issuer's keys are in a file.

use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use kafka_protocol::messages::{
    ProduceRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use quire_protocol::rpc::control::{
    Acl, AclOperation, ChangeAclRequest, ChangeUserRequest, change_user_request::Change, request,
};
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::logins::{send_admin_request, start_with_sections};
use super::records::{TOPIC, batch, fetch_request, produce_request};
use super::{Client, str_bytes};
use crate::support::{TIMEOUT, TestBroker};

const SHORT_LIFETIME: Duration = Duration::from_secs(2);
const LONG_LIFETIME: Duration = Duration::from_secs(600);

pub(super) fn key() -> Result<Ed25519KeyPair> {
    Ok(Ed25519KeyPair::from_seed_unchecked(&[1; 32])?)
}

/// Starts a broker whose user `billing` is an administrator. `has_keys` fills the file of keys.
async fn start(has_keys: bool) -> Result<(TestBroker, NamedTempFile)> {
    let file = NamedTempFile::new()?;
    if has_keys {
        let key = json!({"kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(key()?.public_key())});
        std::fs::write(&file, json!({"keys": [key]}).to_string())?;
    }
    let section = format!(
        "[oauth]\nissuer = 'i'\naudiences = ['a']\nleeway_ms = 0\njwks = '{}'",
        file.path().display()
    );
    let broker = start_with_sections("sasl_plaintext", &section).await?;
    make_administrator(&broker, "billing").await?;
    Ok((broker, file))
}

async fn make_administrator(broker: &TestBroker, principal: &str) -> Result<()> {
    let acl = Some(Acl {
        principal: principal.into(),
        operation: AclOperation::Administer.into(),
        ..Acl::default()
    });
    send_admin_request(broker, request::Body::ChangeAcl(ChangeAclRequest { acl, remove: false })).await
}

/// Returns a client's first message, with an extension and a token that is longer than other login requests may be.
pub(super) fn message(principal: &str, lifetime: Duration) -> Result<String> {
    let expiry = (SystemTime::UNIX_EPOCH.elapsed()? + lifetime).as_millis() as f64 / 1000.0;
    let claims = json!({"iss": "i", "aud": "a", "sub": principal, "exp": expiry, "roles": "r".repeat(8000)});
    let signed = [json!({"alg": "EdDSA"}), claims].map(|part| BASE64.encode(part.to_string())).join(".");
    let signature = BASE64.encode(key()?.sign(signed.as_bytes()));
    Ok(format!("n,,\x01auth=Bearer {signed}.{signature}\x01trace=1\x01\x01"))
}

fn authenticate(message: &str) -> SaslAuthenticateRequest {
    SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into())
}

impl Client {
    pub(super) async fn present(&mut self, message: &str) -> Result<SaslAuthenticateResponse> {
        ensure!(self.handshake(1, "OAUTHBEARER").await? == 0);
        self.call(2, &authenticate(message)).await
    }

    async fn with_token(broker: &TestBroker, principal: &str, lifetime: Duration) -> Result<Client> {
        let mut client = Client::connect(broker).await?;
        let response = client.present(&message(principal, lifetime)?).await?;
        let reported = Duration::from_millis(response.session_lifetime_ms.try_into()?);
        ensure!(response.error_code == 0 && response.auth_bytes.is_empty(), "{response:?}");
        ensure!(!reported.is_zero() && reported <= lifetime + Duration::from_millis(1), "{reported:?}");
        Ok(client)
    }
}

#[tokio::test]
async fn user_with_permissions_outlasts_its_last_credential() -> Result<()> {
    let (broker, _keys) = start(true).await?;
    let mut billing = Client::with_token(&broker, "billing", LONG_LIFETIME).await?;
    assert_eq!(billing.alter_credential(2, Some("first")).await?, 0);
    make_administrator(&broker, "audit").await?;
    assert_eq!(billing.alter_credential(2, None).await?, 0);
    let token = message("audit", LONG_LIFETIME)?;
    assert_eq!(Client::connect(&broker).await?.present(&token).await?.error_code, 58);

    let delete = ChangeUserRequest { name: "audit".into(), change: Some(Change::Delete(true)) };
    send_admin_request(&broker, request::Body::ChangeUser(delete)).await?;
    let mut audit = Client::with_token(&broker, "audit", LONG_LIFETIME).await?;
    assert_eq!(audit.topic_metadata(TOPIC).await?.error_code, 29);
    Ok(())
}

#[tokio::test]
async fn token_names_no_reserved_or_revoked_principal() -> Result<()> {
    let (broker, _keys) = start(true).await?;
    let mut other = Client::with_token(&broker, "no user", LONG_LIFETIME).await?;
    let mut billing = Client::with_token(&broker, "billing", LONG_LIFETIME).await?;
    assert_eq!(
        [billing.topic_metadata(TOPIC).await?.error_code, other.topic_metadata(TOPIC).await?.error_code],
        [3, 29]
    );
    let revoke = ChangeUserRequest { name: "billing".into(), change: Some(Change::Revoke(true)) };
    send_admin_request(&broker, request::Body::ChangeUser(revoke)).await?;
    ensure!(billing.is_closed().await);

    let mut refused =
        vec![message("other", LONG_LIFETIME)?.replacen("n,,", "n,a=admin,", 1), "\x01".to_owned()];
    for principal in ["billing", "admin", "anonymous", "broker-1", "*", "", "line\nbreak", &"long".repeat(65)]
    {
        refused.push(message(principal, LONG_LIFETIME)?);
    }
    for (number, message) in refused.iter().enumerate() {
        let mut client = Client::connect(&broker).await?;
        ensure!(
            client.present(message).await?.error_code == 58 && client.is_closed().await,
            "message {number}"
        );
    }
    other.topic_metadata(TOPIC).await.map(drop)
}

#[tokio::test]
async fn invalid_token_gets_a_challenge_and_then_the_cause() -> Result<()> {
    let (broker, _keys) = start(true).await?;
    let mut client = Client::connect(&broker).await?;
    let challenge = client.present(&message("billing", Duration::ZERO)?).await?;
    assert_eq!((challenge.error_code, &challenge.auth_bytes[..]), (0, &br#"{"status":"invalid_token"}"#[..]));
    let failure = client.call(2, &authenticate("\x01")).await?;
    assert_eq!(
        (failure.error_code, failure.error_message.as_deref()),
        (58, Some("the token has expired by the broker's clock"))
    );
    ensure!(client.is_closed().await);
    Ok(())
}

#[tokio::test]
async fn broker_without_the_keys_closes_the_connection_so_that_the_client_retries() -> Result<()> {
    let (broker, _keys) = start(false).await?;
    let mut client = Client::connect(&broker).await?;
    assert_eq!(client.handshake(1, "OAUTHBEARER").await?, 0);
    client.send(2, &authenticate(&message("billing", LONG_LIFETIME)?)).await?;
    ensure!(client.is_closed().await);
    Ok(())
}

#[tokio::test]
async fn reauthentication_keeps_principal_and_mechanism() -> Result<()> {
    let (broker, _keys) = start(true).await?;
    let mut client = Client::with_token(&broker, "other", LONG_LIFETIME).await?;
    ensure!(
        client.present(&message("billing", LONG_LIFETIME)?).await?.error_code == 58
            && client.is_closed().await
    );
    let mut client = Client::with_token(&broker, "billing", LONG_LIFETIME).await?;
    assert_eq!(client.handshake(1, "SCRAM-SHA-256").await?, 0);
    ensure!(
        client.call(2, &authenticate("n,,n=billing,r=mine")).await?.error_code == 58
            && client.is_closed().await
    );
    Ok(())
}

#[tokio::test]
async fn connection_ends_with_its_token_unless_it_presents_another() -> Result<()> {
    let (broker, _keys) = start(true).await?;
    Client::with_token(&broker, "billing", LONG_LIFETIME).await?.create_topic(TOPIC, &[]).await?;
    let produce = produce_request(9, Uuid::nil(), -1, batch(1, &["value"]));

    // The handshake waits behind a produce request that is in flight.
    let mut renewed = Client::with_token(&broker, "billing", SHORT_LIFETIME).await?;
    renewed.send(9, &produce).await?;
    renewed.send(1, &SaslHandshakeRequest::default().with_mechanism(str_bytes("OAUTHBEARER"))).await?;
    renewed.correlation -= 1;
    renewed.read::<ProduceRequest>(9).await?;
    renewed.correlation += 1;
    assert_eq!(renewed.read::<SaslHandshakeRequest>(1).await?.error_code, 0);
    let response = renewed.call(2, &authenticate(&message("billing", LONG_LIFETIME)?)).await?;
    ensure!(response.session_lifetime_ms > 500_000, "{response:?}");

    let mut idle = Client::with_token(&broker, "billing", SHORT_LIFETIME).await?;
    let mut polling = Client::with_token(&broker, "billing", SHORT_LIFETIME).await?;
    polling
        .send(11, &fetch_request(11, Uuid::nil(), 1).with_max_wait_ms(600_000).with_min_bytes(1 << 20))
        .await?;
    let mut producing = Client::with_token(&broker, "billing", SHORT_LIFETIME).await?;
    let pipeline = async {
        while producing.send(9, &produce).await.is_ok() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, pipeline).await?;
    ensure!(idle.is_closed().await && polling.is_closed().await);
    assert_eq!(renewed.produce(batch(1, &["later"])).await?.error_code, 0);
    Ok(())
}
