//! Users and certificate authority rotation: rejections, and round trips through log, snapshot and wire.

use std::assert_matches;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use quire_engine::controller::image::acls::{Acl, Role};
use quire_engine::controller::image::logins::{
    IssuedCertificate, LoginRequest, Password, ScramCredential, ScramKeys, ScramMechanism, Series, User,
    UserChange,
};
use quire_engine::controller::image::tokens::TokenIssuer;
use quire_engine::controller::{Image, Refusal, Request};
use quire_protocol::{BrokerId, Timestamp};

use super::{Cluster, NOW};

fn submit(cluster: &mut Cluster, request: LoginRequest) -> Result<(), Refusal> {
    let request = Request::Login(request);
    assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
    cluster.try_request(request)?;
    assert_eq!(
        Image::decode_snapshot(&cluster.image().encode_snapshot()).ok().as_ref(),
        Some(cluster.image())
    );
    Ok(())
}

fn credential(salt: u8, key: u8) -> ScramCredential {
    let keys = ScramKeys { stored: vec![key], server: vec![key + 10] };
    ScramCredential { salt: vec![salt], iterations: NonZeroU32::MIN, keys }
}

#[test]
fn the_credentials_of_one_password_end_together() {
    use ScramMechanism::{Sha256, Sha512};
    let mut cluster = Cluster::with_three_brokers("2").0;
    let mut salts_after = |change| {
        let password = Password([(Sha256, credential(1, 1)), (Sha512, credential(1, 2))].into());
        for change in [UserChange::SetPassword(password.into()), change] {
            submit(&mut cluster, LoginRequest::User("admin".into(), change)).expect("it is valid");
        }
        let user = cluster.image().logins().user("admin").expect("it has a record");
        ScramMechanism::ALL.map(|mechanism| user.credential(mechanism).map(|found| found.salt[0]))
    };
    let set = |credential| UserChange::SetCredential(Sha512, credential, Series(1));

    assert_eq!(salts_after(set(credential(3, 3))), [None, Some(3)]);
    assert_eq!(salts_after(UserChange::DeleteCredential(Sha256)), [None, None]);
    assert_eq!(salts_after(set(credential(1, 2))), [Some(1), Some(1)], "an equal credential changes nothing");
}

#[test]
fn credentials_are_set_and_deleted_one_at_a_time() {
    use ScramMechanism::{Sha256, Sha512};
    let mut cluster = Cluster::with_three_brokers("2").0;
    let mut change = |name: &str, change| -> Result<_, Refusal> {
        submit(&mut cluster, LoginRequest::User(name.into(), change))?;
        let user = cluster.image().logins().user(name);
        let salts =
            |user: &User| ScramMechanism::ALL.map(|one| user.credential(one).map(|found| found.salt[0]));
        Ok(user.map(|user| (user.series.0, salts(user))))
    };
    let set =
        |mechanism, salt| UserChange::SetCredential(mechanism, credential(salt, salt), Series(salt.into()));
    assert_eq!(change("billing", set(Sha512, 1)), Ok(Some((1, [None, Some(1)]))));
    assert!(change("billing", UserChange::DeleteCredential(Sha256)).is_err());
    assert_eq!(change("billing", set(Sha256, 2)), Ok(Some((1, [Some(2), Some(1)]))));
    assert_eq!(change("billing", UserChange::DeleteCredential(Sha512)), Ok(Some((1, [Some(2), None]))));
    assert_eq!(change("billing", UserChange::DeleteCredential(Sha256)), Ok(None));

    let issued = IssuedCertificate { series: Series(7), expires_at: Timestamp(100) };
    assert!(change("certified", UserChange::Create(issued)).is_ok());
    assert!(change("admin", UserChange::Revoke(Series(7))).is_ok());
    for name in ["certified", "admin"] {
        assert_eq!(change(name, set(Sha256, 3)), Ok(Some((7, [Some(3), None]))));
        assert_eq!(change(name, UserChange::DeleteCredential(Sha256)), Ok(Some((7, [None, None]))), "{name}");
    }
    for name in ["", "*", "anonymous", "broker-1"] {
        assert_matches!(change(name, set(Sha256, 1)), Err(Refusal::InvalidUser { .. }), "{name}");
    }
}

#[test]
fn a_password_for_both_mechanisms_keeps_its_stored_form() {
    let of_admin = |change| LoginRequest::User("admin".into(), change);

    let mut cluster = Cluster::with_three_brokers("2").0;
    let password = Password(ScramMechanism::ALL.map(|mechanism| (mechanism, credential(1, 2))).into());
    assert_eq!(submit(&mut cluster, of_admin(UserChange::SetPassword(Arc::new(password)))), Ok(()));
    // Fields 1 to 6 of the stored password.
    let released_form = [10, 1, 1, 16, 1, 26, 1, 2, 34, 1, 12, 42, 1, 2, 50, 1, 12];
    assert!(
        cluster.image().encode_snapshot().windows(released_form.len()).any(|bytes| bytes == released_form)
    );
}

#[test]
fn renewal_that_races_with_a_revocation_is_rejected() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let mut change = |change| {
        submit(&mut cluster, LoginRequest::User("billing".into(), change))?;
        let user = cluster.image().logins().user("billing");
        Ok(user.map(|user| (user.series.0, user.expires_at.map(|at| at.0), user.password.is_some())))
    };
    let issued = |series, at| IssuedCertificate { series: Series(series), expires_at: Timestamp(at) };
    let password =
        Password(ScramMechanism::ALL.map(|mechanism| (mechanism, credential(1, mechanism as u8))).into());
    assert_eq!(change(UserChange::Create(issued(7, 100))), Ok(Some((7, Some(100), false))));
    assert_eq!(change(UserChange::SetPassword(Arc::new(password))), Ok(Some((7, Some(100), true))));
    assert_eq!(change(UserChange::Seen), Ok(Some((7, Some(100), true))));
    assert_eq!(change(UserChange::Revoke(Series(8))), Ok(Some((8, None, false))));
    assert!(change(UserChange::Certify(issued(7, 200))).is_err());
    assert_eq!(change(UserChange::Certify(issued(8, 200))), Ok(Some((8, Some(200), false))));
    assert_eq!(change(UserChange::Delete), Ok(None));
    assert_eq!(change(UserChange::Seen), Err(Refusal::UnknownUser { name: "billing".into() }));
}

#[test]
fn rotation_waits_for_fenced_brokers() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    cluster.request(Request::SetAuthority { sealed: [1].into() });
    assert_eq!(submit(&mut cluster, LoginRequest::SwitchAuthority), Err(Refusal::NotRotating));
    assert_eq!(submit(&mut cluster, LoginRequest::BeginRotation([2].into())), Ok(()));
    assert_eq!(submit(&mut cluster, LoginRequest::EndRotation), Err(Refusal::NotRotating));
    for (step, other) in [(LoginRequest::SwitchAuthority, Some(1)), (LoginRequest::EndRotation, None)] {
        assert_eq!(submit(&mut cluster, LoginRequest::BeginRotation([3].into())), Err(Refusal::Rotating));
        cluster.fence(2);
        let refused = submit(&mut cluster, step.clone());
        assert_eq!(refused, Err(Refusal::RotationNeedsBroker { broker: BrokerId(2) }));
        cluster.unfence(2);
        assert_eq!(submit(&mut cluster, step), Ok(()));
        assert_eq!(cluster.image().authority(), Some(&[2].into()));
        assert_eq!(cluster.image().logins().rotation().map(|rotation| rotation.other[0]), other);
    }
}

#[test]
fn only_a_change_of_credentials_counts_as_one_among_many_users() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    let issued = IssuedCertificate { series: Series(7), expires_at: Timestamp(100) };
    for index in 0..=quire_protocol::limits::ACCESS_ITEMS_AT_ONCE {
        cluster.request(Request::Login(LoginRequest::User(index.to_string(), UserChange::Create(issued))));
    }
    for (change, is_same) in
        [(UserChange::Seen, true), (UserChange::Revoke(Series(8)), false), (UserChange::Delete, false)]
    {
        let before = Arc::clone(cluster.image().logins());
        cluster.request(Request::Login(LoginRequest::User("2000".into(), change)));
        assert_eq!(before.has_same_credentials(cluster.image().logins()), is_same);
    }
}

fn change_user(cluster: &mut Cluster, name: &str, change: UserChange) -> Result<(), Refusal> {
    submit(cluster, LoginRequest::User(name.into(), change))
}

const CREATE: UserChange =
    UserChange::Create(IssuedCertificate { series: Series(7), expires_at: Timestamp(100) });

#[test]
fn a_rotation_keeps_one_old_password_and_can_be_repeated() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    change_user(&mut cluster, "billing", CREATE).expect("created");
    let password =
        |salt, key| Arc::new(Password(ScramMechanism::ALL.map(|one| (one, credential(salt, key))).into()));
    let rotate = |salt, key, ms| UserChange::RotatePassword(password(salt, key), Duration::from_millis(ms));
    // Returns the keys of the current password, and of the old one 10 ms later.
    let mut change = |change| -> Result<_, Refusal> {
        change_user(&mut cluster, "billing", change)?;
        let user = cluster.image().logins().user("billing").expect("it exists");
        let old = user.old_credential(ScramMechanism::Sha512, Timestamp(NOW.0 + 10));
        Ok([user.credential(ScramMechanism::Sha512), old].map(|found| found.map(|it| it.keys.stored[0])))
    };

    assert_eq!(change(rotate(1, 1, 20)), Ok([Some(1), None]));
    assert_eq!(change(rotate(1, 2, 20)), Ok([Some(2), Some(1)]));
    assert_eq!(change(rotate(1, 2, 10)), Ok([Some(2), None]), "the old password ends at its time");
    assert_eq!(change(rotate(1, 2, 11)), Ok([Some(2), Some(1)]), "a repetition only moves that time");
    assert!(change(rotate(9, 3, 20)).is_err(), "one challenge cannot serve two salts");
    assert!(change(rotate(1, 3, u64::MAX)).is_err());
    assert_eq!(change(rotate(1, 3, 20)), Ok([Some(3), Some(2)]));
    assert_eq!(change(UserChange::SetPassword(password(1, 3))), Ok([Some(3), None]));
    assert_eq!(change(rotate(1, 4, 20)), Ok([Some(4), Some(3)]));
    assert_eq!(change(UserChange::Revoke(Series(8))), Ok([None, None]));
}

#[test]
fn a_name_without_a_user_can_be_revoked_or_reserved() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    let mut change = |name: &str, change| -> Result<_, Refusal> {
        change_user(&mut cluster, name, change)?;
        Ok(cluster.image().logins().user(name).map(|user| (user.is_revoked(), user.is_reserved)))
    };
    let certify = UserChange::Certify(IssuedCertificate { series: Series(1), expires_at: Timestamp(100) });

    assert!(change("CN=bob,O=shop", UserChange::Revoke(Series(1))).is_err());
    assert_eq!(change("CN=bob,O=shop", UserChange::RevokePrincipal(Series(1))), Ok(Some((true, false))));
    assert!(change("CN=bob,O=shop", certify.clone()).is_err(), "no user can have this name");
    for name in ["", "*", "anonymous", "broker-1", "a\nb"] {
        assert!(change(name, UserChange::RevokePrincipal(Series(1))).is_err(), "{name}");
    }

    assert_eq!(change("ann", UserChange::Reserve(Series(1))), Ok(Some((false, true))));
    assert_eq!(change("ann", certify), Err(Refusal::UnknownUser { name: "ann".into() }));
    assert_eq!(change("ann", CREATE), Ok(Some((false, false))));
    assert_eq!(change("ann", UserChange::Reserve(Series(1))), Ok(Some((false, false))));
}

/// A broker that joins gets a profile of `admin`.
#[test]
fn a_join_token_ends_with_its_issuer() {
    let role = Acl { principal: "carl".into(), operation: Role::Administer, prefix: String::new() };
    let of_carl = |change| Request::Login(LoginRequest::User("carl".into(), change));
    for (change, ends) in [
        (of_carl(UserChange::Seen), false),
        (of_carl(UserChange::Delete), true),
        (of_carl(UserChange::Revoke(Series(8))), true),
        (Request::RemoveAcl(role.clone()), true),
        (Request::WithdrawToken { hash: [1; 32] }, true),
    ] {
        let mut cluster = Cluster::with_three_brokers("2").0;
        change_user(&mut cluster, "carl", CREATE).expect("created");
        cluster.request(Request::AddAcl(role.clone()));
        let issuer = Some(TokenIssuer { principal: "carl".into(), host: Some([127, 0, 0, 1].into()) });
        let issue = Request::IssueToken { hash: [1; 32], expires_at: Timestamp(NOW.0 + 1), issuer };
        for request in [issue, change.clone()] {
            cluster.request(Request::decode(&request.encode()).expect("it round-trips"));
            assert_eq!(
                Image::decode_snapshot(&cluster.image().encode_snapshot()).ok().as_ref(),
                Some(cluster.image())
            );
        }
        let redeemed = cluster.try_request(Request::RedeemToken { hash: [1; 32], redeemer: [2; 32] });
        assert_eq!(redeemed.err(), ends.then_some(Refusal::InvalidToken), "{change:?}");
    }
}
