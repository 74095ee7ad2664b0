//! Users: their certificates are made, revoked and renewed, by the cluster's authority or by an external one.

use std::os::unix::fs::PermissionsExt;
use std::sync::mpsc;

use anyhow::{Context, Result};
use quire_broker::{Broker, Config};
use quire_client::{Acl, AclOperation, Client, Error, ErrorCode, Position, Profile, Transport};
use quire_node::config::PrincipalRule;
use quire_test_support::wait_within;
use quire_testing::TestBroker;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use tokio::time::timeout;

use crate::support::{TIMEOUT, admin_profile, connect, record};

fn user_acl(operation: AclOperation) -> Acl {
    Acl { principal: "billing".into(), operation, prefix: "t".into() }
}

async fn login(profile: &Profile) -> Result<Client, Error> {
    Client::connect_with(profile.clone()).await
}

async fn login_error(profile: &Profile) -> String {
    login(profile).await.expect_err("it is refused").to_string()
}

#[tokio::test]
async fn revoking_ends_connections_and_no_old_profile_comes_back() -> Result<()> {
    let rig = TestBroker::with_topic("t", 1).await;
    let admin = rig.client().admin();
    let first = admin.create_user("billing").await?;
    let second = admin.renew_user("billing").await?;
    admin.add_acl(user_acl(AclOperation::Consume)).await?;
    let user = login(&first).await?;
    assert_eq!((user.principal(), login(&second).await?.principal()), ("billing", "billing"));
    let as_user = user.admin();
    for refused in [
        as_user.create_user("other").await.err(),
        as_user.renew_user("admin").await.err(),
        as_user.set_password("admin", "mine").await.err(),
        as_user.revoke_user("admin").await.err(),
        as_user.delete_user("billing").await.err(),
        as_user.list_users().await.err(),
        as_user.begin_rotation().await.err(),
    ] {
        assert_eq!(refused.and_then(|error| error.code()), Some(ErrorCode::NotAuthorized));
    }
    rig.client().producer().build().send("t", record("one")).await?;
    let mut consumer = user.consumer().topic("t").from(Position::Beginning).follow(true).build().await?;
    consumer.next().await.context("it follows")??;

    admin.revoke_user("billing").await?;
    let ended = timeout(TIMEOUT, consumer.next()).await?.context("an error")?.expect_err("revoked");
    assert!(ended.to_string().contains("revoked"), "{ended}");
    let third = admin.renew_user("billing").await?;
    login(&third).await?;
    assert!(login_error(&second).await.contains("revoked"));

    admin.delete_user("billing").await?;
    assert_eq!(admin.list_permissions().await?.acls, []);
    login(&admin.create_user("billing").await?).await?;
    assert!(login_error(&third).await.contains("revoked"), "the new user is another one");
    Ok(())
}

#[tokio::test]
async fn a_password_replaces_the_certificate_until_it_changes() -> Result<()> {
    let rig = TestBroker::with_topic("t", 1).await;
    let admin = rig.client().admin();
    let other = admin.create_user("other").await?;
    admin.create_user("billing").await?;
    admin.add_acl(user_acl(AclOperation::Consume)).await?;
    rig.client().producer().build().send("t", record("one")).await?;
    for transport in [Transport::Tcp, Transport::Quic] {
        admin.set_password("billing", "first secret").await?;
        let profile = |user, password| other.clone().transport(transport).password(user, password);
        for (user, password) in [("billing", "wrong"), ("nobody", "first secret"), ("other", "")] {
            let error = login(&profile(user, password)).await.expect_err("it is refused");
            assert_eq!(error.code(), Some(ErrorCode::NotAuthorized));
            assert!(error.to_string().contains("the user name or the password is wrong"), "{error}");
        }
        let right = profile("billing", "first secret");
        assert!(!format!("{right:?} {}", right.to_toml()).contains("first secret"));
        let user = login(&right).await?;
        assert_eq!(user.principal(), "billing");
        assert_eq!(
            user.admin().list_users().await.expect_err("no permission").code(),
            Some(ErrorCode::NotAuthorized)
        );
        let mut consumer = user.consumer().topic("t").from(Position::Beginning).follow(true).build().await?;
        consumer.next().await.context("it follows")??;

        admin.set_password("billing", "second secret").await?;
        let ended = timeout(TIMEOUT, consumer.next()).await?.context("an error")?.expect_err("changed");
        assert!(ended.to_string().contains("password"), "{ended}");
    }
    Ok(())
}

#[tokio::test]
async fn removing_a_permission_ends_its_streams() -> Result<()> {
    let rig = TestBroker::with_topic("t", 1).await;
    let admin = rig.client().admin();
    let user = login(&admin.create_user("billing").await?).await?;
    admin.add_acl(user_acl(AclOperation::Produce)).await?;
    admin.add_acl(user_acl(AclOperation::Consume)).await?;
    // Without any permission the topic could not be described, which fails clients too.
    admin.add_acl(user_acl(AclOperation::Manage)).await?;
    let producer = user.producer().build();
    let mut consumer = user.consumer().topic("t").from(Position::Beginning).follow(true).build().await?;
    producer.send("t", record("one")).await?;
    consumer.next().await.context("it follows")??;

    admin.remove_acl(user_acl(AclOperation::Consume)).await?;
    let ended = timeout(TIMEOUT, consumer.next()).await?.context("an error")?.expect_err("not permitted");
    assert_eq!(ended.code(), Some(ErrorCode::NotAuthorized), "{ended}");
    producer.send("t", record("two")).await?;
    admin.remove_acl(user_acl(AclOperation::Produce)).await?;
    let refused = producer.send("t", record("three")).await.expect_err("not permitted");
    assert_eq!(refused.code(), Some(ErrorCode::NotAuthorized), "{refused}");
    Ok(())
}

#[tokio::test]
async fn profiles_in_use_follow_a_rotation_and_others_are_locked_out() -> Result<()> {
    let (rig, dir) = (TestBroker::with_topic("t", 1).await, tempfile::tempdir()?);
    let (admin, file) = (rig.client().admin(), dir.path().join("stored.toml"));
    let (kept, renewals) = mpsc::channel();
    let held = admin.create_user("held").await?.on_renewal(move |new| drop(kept.send(new.clone())));
    let unused = admin.create_user("unused").await?;
    admin.create_user("stored").await?.at("quire://elsewhere:1").save(&file)?;
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o640))?;
    let stored = || Profile::load_file(&file).map(|stored| stored.at(held.address()));
    login(&held).await?;
    assert!(renewals.try_recv().is_err(), "nothing is due");

    let begun = admin.begin_rotation().await?;
    assert_eq!(begun.users_behind, ["held", "stored", "unused"]);
    let running = login(&held).await?;
    login(&stored()?).await?;
    let finished = admin.finish_rotation().await?;
    assert_eq!((Some(finished.name), finished.next_name), (begun.next_name, None));

    running.close().await;
    running.admin().list_topics().await.context("it connects again with the new certificate")?;
    login(&renewals.try_recv()?).await?;
    login(&stored()?).await?;
    assert_eq!(Profile::load_file(&file)?.address(), "quire://elsewhere:1");
    assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o640);
    login_error(&unused.authority_pem(finished.pem)).await;
    rig.connect().await;
    rig.client().producer().build().send("t", record("open connections go on")).await?;
    Ok(())
}

#[tokio::test]
async fn a_connection_that_lasts_renews_its_certificate() -> Result<()> {
    let rig = TestBroker::start().await;
    let (kept, mut renewals) = tokio::sync::mpsc::unbounded_channel();
    let held =
        rig.client().admin().create_user("held").await?.on_renewal(move |new| drop(kept.send(new.clone())));
    let _connected = login(&held).await?;
    rig.client().admin().begin_rotation().await?;
    let renewed = timeout(TIMEOUT, renewals.recv()).await?.context("it is renewed")?;
    assert_ne!(renewed, held);
    Ok(())
}

struct CompanyCa(CertifiedIssuer<'static, KeyPair>);

impl CompanyCa {
    fn new() -> Result<CompanyCa> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Ok(CompanyCa(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?))
    }

    /// A certificate chain and its key.
    fn issue_certificate(&self, host: &str) -> Result<(String, String)> {
        let key = KeyPair::generate()?;
        let certificate = CertificateParams::new([host.to_owned()])?.signed_by(&key, &self.0)?;
        Ok((certificate.pem() + &self.0.pem(), key.serialize_pem()))
    }

    fn profile(&self, broker: &Broker, name: &str) -> Result<Profile> {
        let (certificate, key) = self.issue_certificate(name)?;
        Ok(admin_profile(broker)
            .server_name("log.example")
            .authority_pem(self.0.pem())
            .identity_pem(certificate, key))
    }
}

#[tokio::test]
async fn an_external_authority_serves_beside_the_clusters_and_is_replaced_without_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (identity, clients) = (dir.path().join("identity.pem"), dir.path().join("clients.pem"));
    let install = |company: &CompanyCa| {
        // Key and chain in one file, as Windows saves it.
        let (chain, key) = company.issue_certificate("log.example")?;
        std::fs::write(&identity, format!("\u{feff}{chain}{key}").replace('\n', "\r\n"))?;
        anyhow::Ok(std::fs::write(&clients, company.0.pem())?)
    };
    let (old, new) = (CompanyCa::new()?, CompanyCa::new()?);
    install(&old)?;
    let mut config = Config::new(dir.path().join("data"));
    (config.network.listen, config.admin_listen) = ("127.0.0.1:0".parse()?, None);
    let external = &mut config.tls.external;
    external.identity = Some((identity.clone(), identity.clone()));
    (external.client_authorities, external.principal) = (Some(clients.clone()), PrincipalRule::Dns);
    let broker = Broker::from_config(config).await?;

    assert_eq!(login(&old.profile(&broker, "billing.example")?).await?.principal(), "billing.example");
    assert!(login_error(&old.profile(&broker, "admin")?).await.contains("only the cluster's authority"));
    let user = connect(&broker).await.admin().create_user("inside").await?;
    assert_eq!(user.to_toml().matches("BEGIN PRIVATE KEY").count(), 1, "the broker's key stays with it");
    assert!(login_error(&old.profile(&broker, "inside")?).await.contains("only the cluster's authority"));
    login(&user.server_name("log.example")).await?;

    install(&new)?;
    let renewed = new.profile(&broker, "billing.example")?;
    wait_within(TIMEOUT, "the new certificate is accepted", async || login(&renewed).await.is_ok()).await;
    login_error(&old.profile(&broker, "billing.example")?.authority_pem(new.0.pem())).await;
    Ok(())
}
