//! Users and certificate authority rotation: rejections, and round trips through log, snapshot and wire.

use std::num::NonZeroU32;
use std::sync::Arc;

use quire_engine::controller::logins::{
    IssuedCertificate, LoginRequest, Password, ScramKeys, Series, UserChange,
};
use quire_engine::controller::{Image, Refusal, Request};
use quire_protocol::{BrokerId, Timestamp};

use super::Cluster;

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

#[test]
fn renewal_that_races_with_a_revocation_is_rejected() {
    let (mut cluster, _) = Cluster::with_three_brokers("2");
    let mut change = |change| {
        submit(&mut cluster, LoginRequest::User("billing".into(), change))?;
        let user = cluster.image().logins().user("billing");
        Ok(user.map(|user| (user.series.0, user.expires_at.map(|at| at.0), user.password.is_some())))
    };
    let issued = |series, at| IssuedCertificate { series: Series(series), expires_at: Timestamp(at) };
    let keys = |byte| ScramKeys { stored: vec![byte], server: vec![byte + 1] };
    let password = Password { salt: vec![1], iterations: NonZeroU32::MIN, sha256: keys(2), sha512: keys(4) };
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
