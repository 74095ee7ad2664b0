//! Waiting for a broker and its profile.

use std::assert_matches;
use std::time::{Duration, Instant};

use quire_client::{Client, Error};
use quire_testing::TestBroker;
use tokio::time::timeout;

use crate::support::fast_retry_config;

const SOME_ATTEMPTS: Duration = Duration::from_millis(150);
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test]
async fn connecting_waits_for_the_profile_and_then_for_the_broker() {
    let (mut broker, dir) = (TestBroker::start().await, tempfile::tempdir().expect("a temporary folder"));
    broker.stop().await;
    let file = dir.path().join("shared/profile.toml");
    let builder = Client::builder().profile_file(&file).config(fast_retry_config());
    let mut connecting = tokio::spawn(builder.wait_for_broker(Duration::MAX).connect());
    assert!(timeout(SOME_ATTEMPTS, &mut connecting).await.is_err(), "there is no profile");
    broker.profile().save(&file).expect("written");
    assert!(timeout(SOME_ATTEMPTS, &mut connecting).await.is_err(), "there is no broker");
    broker.restart().await;
    let client = timeout(PATIENCE, connecting).await.expect("in time").expect("no panic").expect("connected");
    assert_eq!(client.cluster_id(), broker.client().cluster_id());
}

#[tokio::test]
async fn waiting_ends_with_the_last_error() {
    let mut broker = TestBroker::start().await;
    broker.stop().await;
    let started = Instant::now();
    let connecting = Client::builder().profile(broker.profile()).wait_for_broker(SOME_ATTEMPTS).connect();
    let error = timeout(PATIENCE, connecting).await.expect("in time").expect_err("it is stopped");
    assert_matches!(error, Error::Unreachable { .. }, "{error}");
    assert!(started.elapsed() >= SOME_ATTEMPTS);
}

#[tokio::test]
async fn a_wrong_certificate_is_not_waited_for() {
    let (ours, theirs) = tokio::join!(TestBroker::start(), TestBroker::start());
    let builder = Client::builder().profile(theirs.profile()).address(ours.address().to_string());
    let connecting = builder.wait_for_broker(Duration::MAX).connect();
    let error = timeout(PATIENCE, connecting).await.expect("at once").expect_err("another cluster");
    assert_matches!(error, Error::CertificateRefused { .. }, "{error}");
}
