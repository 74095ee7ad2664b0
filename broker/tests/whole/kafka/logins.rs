//! TLS, certificates and passwords. SCRAM is implemented here independently of the broker's code.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use aws_lc_rs::{digest, hmac, pbkdf2};
use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, ApiVersionsRequest, DescribeClientQuotasRequest,
    DescribeUserScramCredentialsRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use quire_broker::{Broker, Config};
use quire_node::kafka_probe::KafkaProbe;
use quire_protocol::rpc::control::PasswordRotation;
use quire_protocol::rpc::control::{
    CertifyUserRequest, ChangeUserRequest, change_user_request::Change, request, response,
};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};

use super::records::{TOPIC, batch, record_values};
use super::{Client, metadata_request, str_bytes};
use crate::support::{RawClient, TestBroker};

/// Starts a broker whose administrator and user `billing` (no permissions) have the password `pencil`.
async fn start(security: &str) -> Result<TestBroker> {
    start_with_sections(security, "").await
}

/// Like [`start`], with more sections in the configuration.
pub(super) async fn start_with_sections(security: &str, sections: &str) -> Result<TestBroker> {
    let dir = tempfile::tempdir()?;
    let mut config = Config::parse(
        &format!("[kafka]\nlisten = ['127.0.0.1:0']\nsecurity = ['{security}']\n{sections}"),
        "a test",
        [],
    )?;
    let free = "127.0.0.1:0".parse()?;
    (config.network.listen, config.network.peer_listen, config.admin_listen, config.broker.data_dir) =
        (free, free, None, dir.path().into());
    let broker = TestBroker { broker: Broker::from_config(config).await?, dir };
    for (name, is_new) in [("billing", true), ("admin", false)] {
        let public_key =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?.public_key_raw().to_vec();
        send_admin_request(
            &broker,
            request::Body::CertifyUser(CertifyUserRequest { name: name.into(), public_key, is_new }),
        )
        .await?;
        set_password(&broker, name, "pencil").await?;
    }
    Ok(broker)
}

pub(super) async fn send_admin_request(broker: &TestBroker, request: request::Body) -> Result<()> {
    let response = RawClient::connect(&broker.broker).await?.rpc(request).await?;
    ensure!(!matches!(response, response::Body::Error(_)), "{response:?}");
    Ok(())
}

async fn set_password(broker: &TestBroker, name: &str, password: &str) -> Result<()> {
    send_admin_request(
        broker,
        request::Body::ChangeUser(ChangeUserRequest {
            name: name.into(),
            change: Some(Change::Password(password.into())),
        }),
    )
    .await
}

/// Connects through TLS 1.2, with the server name `localhost`.
pub(super) async fn connect_tls(broker: &TestBroker) -> Result<Client> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(broker.broker.credentials().authority_pem.as_bytes())?)?;
    let config =
        rustls::ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS12])?
            .with_root_certificates(roots)
            .with_no_client_auth();
    let mut outer = tokio_rustls::TlsConnector::from(Arc::new(config))
        .connect("localhost".try_into()?, Client::connect(broker).await?.stream)
        .await?;
    let tunnel = TcpListener::bind("127.0.0.1:0").await?;
    let stream = TcpStream::connect(tunnel.local_addr()?).await?;
    let (mut inner, _) = tunnel.accept().await?;
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut inner, &mut outer).await });
    Ok(Client { stream, correlation: 0 })
}

impl Client {
    pub(super) async fn handshake(&mut self, version: i16, mechanism: &str) -> Result<i16> {
        self.call(0, &ApiVersionsRequest::default()).await?;
        Ok(self
            .call(version, &SaslHandshakeRequest::default().with_mechanism(str_bytes(mechanism)))
            .await?
            .error_code)
    }

    /// Sends a token in the framing of this handshake version. Returns the error code and the broker's token.
    pub(super) async fn exchange_token(&mut self, version: i16, token: &str) -> Result<(i16, String)> {
        if version == 0 {
            self.stream.write_all(&[&(token.len() as u32).to_be_bytes(), token.as_bytes()].concat()).await?;
            return Ok((0, String::from_utf8(self.read_bytes().await?.into())?));
        }
        let response = self
            .call(2, &SaslAuthenticateRequest::default().with_auth_bytes(token.to_owned().into()))
            .await?;
        Ok((response.error_code, String::from_utf8(response.auth_bytes.into())?))
    }

    /// Sets the credential of `audit` for a mechanism (1 or 2), or deletes it. Returns the error code.
    pub(super) async fn alter_credential(&mut self, mechanism: i8, password: Option<&str>) -> Result<i16> {
        let mut request = AlterUserScramCredentialsRequest::default();
        if let Some(password) = password {
            let stretch = [pbkdf2::PBKDF2_HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA512][mechanism as usize - 1];
            let (salt, mut salted) = (vec![mechanism as u8; 16], vec![0; 32 * mechanism as usize]);
            pbkdf2::derive(stretch, 5000.try_into()?, &salt, password.as_bytes(), &mut salted);
            let set =
                ScramCredentialUpsertion::default().with_name(str_bytes("audit")).with_mechanism(mechanism);
            request
                .upsertions
                .push(set.with_iterations(5000).with_salt(salt.into()).with_salted_password(salted.into()));
        } else {
            request.deletions.push(
                ScramCredentialDeletion::default().with_name(str_bytes("audit")).with_mechanism(mechanism),
            );
        }
        Ok(self.call(0, &request).await?.results[0].error_code)
    }

    /// Returns the error code, and a line for each credential.
    async fn describe_credentials(&mut self) -> Result<(i16, Vec<String>)> {
        let response = self.call(0, &DescribeUserScramCredentialsRequest::default()).await?;
        let lines = response.results.iter().flat_map(|result| {
            result
                .credential_infos
                .iter()
                .map(|info| format!("{} {} {}", &*result.user, info.mechanism, info.iterations))
        });
        Ok((response.error_code, lines.collect()))
    }

    /// Logs in, with `before` prepended to the last nonce. Returns the error code, and salt and iterations.
    pub(super) async fn log_in_scram(
        &mut self,
        version: i16,
        bits: u32,
        (user, password): (&str, &str),
        before: &str,
    ) -> Result<(i16, String)> {
        let (mac, stretch) = match bits {
            256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            _ => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        };
        let sign = |key: &[u8], auth_message: &str| {
            hmac::sign(&hmac::Key::new(mac, key), auth_message.as_bytes()).as_ref().to_vec()
        };
        assert_eq!(self.handshake(version, &format!("SCRAM-SHA-{bits}")).await?, 0);
        let first = format!("n={user},r=mine,tokenauth=false");
        let (_, challenge) = self.exchange_token(version, &format!("n,,{first}")).await?;
        let fields: Vec<_> = challenge.split(',').map(|field| &field[2..]).collect();
        let mut salted = vec![0; bits as usize / 8];
        let (iterations, salt) = (fields[2].parse()?, BASE64.decode(fields[1])?);
        pbkdf2::derive(stretch, iterations, &salt, password.as_bytes(), &mut salted);
        let (key, last) = (sign(&salted, "Client Key"), format!("c=biws,r={before}{}", fields[0]));
        let auth_message = format!("{first},{challenge},{last}");
        let signature = sign(digest::digest(mac.digest_algorithm(), &key).as_ref(), &auth_message);
        let proof: Vec<_> = key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
        let (error, response) =
            self.exchange_token(version, &format!("{last},p={}", BASE64.encode(proof))).await?;
        assert!(
            error != 0
                || response
                    == format!("v={}", BASE64.encode(sign(&sign(&salted, "Server Key"), &auth_message)))
        );
        Ok((error, fields[1..].join(",")))
    }
}

#[tokio::test]
async fn password_works_with_every_scram_variant_until_it_changes() -> Result<()> {
    let broker = start("sasl_plaintext").await?;
    let mut clients = Vec::new();
    // Old librdkafka sends its nonce twice.
    for (version, bits, user, before, error) in
        [(1, 256, "billing", "", 29), (0, 512, "billing", "", 29), (1, 512, "admin", "mine", 3)]
    {
        let mut client = Client::connect(&broker).await?;
        assert_eq!(client.log_in_scram(version, bits, (user, "pencil"), before).await?.0, 0);
        assert_eq!(client.topic_metadata(TOPIC).await?.error_code, error, "the permissions are {user}'s");
        assert_eq!(client.handshake(1, "SCRAM-SHA-256").await?, 34);
        clients.push(client);
    }
    set_password(&broker, "billing", "pen").await?;
    ensure!(clients[0].is_closed().await && clients[1].is_closed().await);
    clients[2].topic_metadata(TOPIC).await.map(drop)
}

#[tokio::test]
async fn failed_login_gets_an_error_and_is_closed() -> Result<()> {
    let broker = start("sasl_plaintext").await?;
    let mut salts = Vec::new();
    for (login, before) in [
        (("billing", "pen"), ""),
        (("nobody", "pencil"), ""),
        (("nobody", ""), ""),
        (("billing", "pencil"), "other"),
    ] {
        let mut client = Client::connect(&broker).await?;
        let (error, salt) = client.log_in_scram(1, 256, login, before).await?;
        ensure!(error == 58 && client.is_closed().await, "{login:?}");
        salts.push(salt);
    }
    assert!(
        salts[1] == salts[2] && salts[0] != salts[1] && salts[0].len() == salts[1].len(),
        "unknown users look like others"
    );
    for first in [
        "",
        "n,,r=mine",
        "n,,n=,r=mine",
        "n,,n=billing",
        "p=tls-unique,,n=billing,r=mine",
        "n,a=admin,n=billing,r=mine",
    ] {
        let mut client = Client::connect(&broker).await?;
        client.handshake(1, "SCRAM-SHA-512").await?;
        ensure!(client.exchange_token(1, first).await?.0 == 58 && client.is_closed().await, "{first}");
    }
    let mut client = Client::connect(&broker).await?;
    ensure!(client.handshake(1, "PLAIN").await? == 33 && client.is_closed().await, "it needs TLS");
    for has_begun in [false, true] {
        let mut client = Client::connect(&broker).await?;
        if has_begun {
            client.handshake(1, "SCRAM-SHA-512").await?;
        }
        client.send(9, &metadata_request(TOPIC, true)).await?;
        ensure!(client.is_closed().await);
    }
    Ok(())
}

#[tokio::test]
async fn login_accepts_the_longest_client_id() -> Result<()> {
    let broker = start("sasl_plaintext").await?;
    let mut client = Client::connect(&broker).await?;
    let handshake =
        [&[0, 17, 0, 1, 0, 0, 0, 0, 0x7f, 0xff][..], &[b'c'; 0x7fff], b"\0\x0dSCRAM-SHA-256"].concat();
    client.stream.write_u32(handshake.len() as u32).await?;
    client.stream.write_all(&handshake).await?;
    assert_eq!(client.read::<SaslHandshakeRequest>(1).await?.error_code, 0);
    Ok(())
}

#[tokio::test]
async fn a_second_handshake_gets_an_error_before_the_close() -> Result<()> {
    let broker = start("sasl_plaintext").await?;
    let mut client = Client::connect(&broker).await?;
    let handshake = SaslHandshakeRequest::default().with_mechanism(str_bytes("SCRAM-SHA-256"));
    for expected in [0, 34] {
        assert_eq!(client.call(1, &handshake).await?.error_code, expected);
    }
    assert!(client.is_closed().await);
    Ok(())
}

#[tokio::test]
async fn records_pass_through_tls_after_a_plain_login() -> Result<()> {
    let broker = start("sasl_tls").await?;
    for token in ["\0admin\0pen", "\0nobody\0", "admin\0billing\0pencil", "admin"] {
        let mut client = connect_tls(&broker).await?;
        client.handshake(1, "PLAIN").await?;
        ensure!(client.exchange_token(1, token).await?.0 == 58 && client.is_closed().await, "{token:?}");
    }
    let mut client = connect_tls(&broker).await?;
    client.handshake(1, "PLAIN").await?;
    assert_eq!(client.exchange_token(1, "admin\0admin\0pencil").await?.0, 0);
    assert_eq!(&*client.call(9, &metadata_request(TOPIC, true)).await?.brokers[0].host, "localhost");
    let long = "long".repeat(200_000);
    client.produce(batch(1, &[&long])).await?;
    ensure!(record_values(&client.fetch(0).await?)? == [long]);
    Ok(())
}

#[tokio::test]
async fn mutual_tls_accepts_only_users_of_this_cluster() -> Result<()> {
    let (broker, other) = (start("mtls").await?, super::start().await?);
    let at = broker.broker.kafka_address().context("it listens")?.to_string().parse()?;
    let (own, foreign) = (broker.broker.credentials(), other.broker.credentials());
    let read = |file| std::fs::read_to_string(broker.dir.path().join("tls").join(file));
    let mut probe = KafkaProbe { authority: Some(own.authority_pem), ..KafkaProbe::default() };
    for identity in [
        None,
        Some((foreign.certificate_pem, foreign.key_pem)),
        Some((read("broker.pem")?, read("broker.key")?)),
    ] {
        probe.identity = identity;
        assert!(probe.look(&at).await.is_err_and(|why| why.contains("client certificate")));
    }
    probe.identity = Some((own.certificate_pem, own.key_pem));
    assert_eq!(probe.look(&at).await.map(|view| view.brokers), Ok(vec![(1, at.clone())]));
    probe.authority = Some(foreign.authority_pem);
    assert!(probe.look(&at).await.is_err_and(|why| why.contains("the profile is of another cluster")));
    Ok(())
}

#[tokio::test]
async fn each_scram_credential_is_set_and_deleted_by_itself() -> Result<()> {
    let broker = start("sasl_tls").await?;
    let log_in = async |bits, user, password| -> Result<(i16, Client)> {
        let mut client = connect_tls(&broker).await?;
        Ok((client.log_in_scram(1, bits, (user, password), "").await?.0, client))
    };
    let (_, mut admin) = log_in(256, "admin", "pencil").await?;
    assert_eq!(admin.alter_credential(2, Some("first")).await?, 0);
    let listed = ["admin 1 8192", "admin 2 8192", "audit 2 5000", "billing 1 8192", "billing 2 8192"];
    assert_eq!(admin.describe_credentials().await?.1, listed);
    assert_eq!(log_in(256, "audit", "first").await?.0, 58);
    let (error, mut audit) = log_in(512, "audit", "first").await?;
    assert_eq!(error, 0);

    assert_eq!(admin.alter_credential(1, Some("second")).await?, 0);
    for (password, error) in [("first", 0), ("second", 0), ("third", 58)] {
        let mut client = connect_tls(&broker).await?;
        client.handshake(1, "PLAIN").await?;
        assert_eq!(client.exchange_token(1, &format!("\0audit\0{password}")).await?.0, error, "{password}");
    }
    // The connection has outlasted the other credential's change, and its user is no administrator.
    assert_eq!(audit.describe_credentials().await?, (31, Vec::new()));
    assert_eq!(
        [audit.alter_credential(1, Some("mine")).await?, audit.alter_credential(1, None).await?],
        [31, 31]
    );
    let deletions = ["a", "b"].map(|name| ScramCredentialDeletion::default().with_name(str_bytes(name)));
    let request = AlterUserScramCredentialsRequest::default().with_deletions(deletions.into());
    let results = audit.call(0, &request).await?.results;
    let refusals: Vec<_> = results.iter().map(|it| (it.error_code, it.error_message.is_some())).collect();
    assert_eq!(refusals, [(31, true), (31, false)]);
    assert_eq!(audit.call(1, &DescribeClientQuotasRequest::default()).await?.error_code, 31);

    assert_eq!([admin.alter_credential(2, None).await?, admin.alter_credential(2, None).await?], [0, 91]);
    ensure!(audit.is_closed().await);
    assert_eq!(log_in(256, "audit", "second").await?.0, 0);
    Ok(())
}

#[tokio::test]
async fn a_rotated_password_ends_with_either_of_its_credentials() -> Result<()> {
    let broker = start("sasl_tls").await?;
    let log_in = async |bits, password| -> Result<i16> {
        Ok(connect_tls(&broker).await?.log_in_scram(1, bits, ("audit", password), "").await?.0)
    };
    let mut admin = connect_tls(&broker).await?;
    admin.log_in_scram(1, 256, ("admin", "pencil"), "").await?;
    assert_eq!(admin.alter_credential(2, Some("first")).await?, 0);
    let change = Change::RotatePassword(PasswordRotation { password: "leaked".into(), keep_old_ms: 1000 });
    let request = ChangeUserRequest { name: "audit".into(), change: Some(change) };
    send_admin_request(&broker, request::Body::ChangeUser(request)).await?;
    assert_eq!(log_in(256, "leaked").await?, 0);

    assert_eq!(admin.alter_credential(2, Some("new")).await?, 0);
    assert_eq!(
        [log_in(256, "leaked").await?, log_in(512, "leaked").await?, log_in(512, "new").await?],
        [58, 58, 0]
    );
    Ok(())
}

#[tokio::test]
async fn an_old_password_and_its_connections_last_until_the_stated_time() -> Result<()> {
    let broker = start("sasl_plaintext").await?;
    let rotate = async |keep_old_ms| {
        let change = Change::RotatePassword(PasswordRotation { password: "pen".into(), keep_old_ms });
        let request = ChangeUserRequest { name: "billing".into(), change: Some(change) };
        send_admin_request(&broker, request::Body::ChangeUser(request)).await
    };
    let log_in = async |bits, password| -> Result<_> {
        let mut client = Client::connect(&broker).await?;
        Ok((client.log_in_scram(1, bits, ("billing", password), "").await?.0 == 0).then_some(client))
    };

    let mut before = log_in(512, "pencil").await?.context("the first password")?;
    rotate(3_600_000).await?;
    before.topic_metadata(TOPIC).await?;
    let mut with_old = log_in(256, "pencil").await?.context("the old password")?;
    let mut with_new = log_in(512, "pen").await?.context("the new password")?;
    ensure!(log_in(512, "crayon").await?.is_none());

    // No change of the metadata follows this one.
    rotate(200).await?;
    ensure!(before.is_closed().await && with_old.is_closed().await);
    ensure!(log_in(512, "pencil").await?.is_none());
    set_password(&broker, "billing", "pen").await?;
    with_new.topic_metadata(TOPIC).await.map(drop)
}
