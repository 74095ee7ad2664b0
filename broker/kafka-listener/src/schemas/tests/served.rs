//! Sends generated requests to a running broker: every advertised version is served, and damaged requests
//! harm no other client.

use std::net::SocketAddr;
use std::time::Duration;

use quire_engine::rng::SplitMix64;
use quire_node::config::FirstStart;
use quire_test_support::EmbeddedCluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{APIS, Api, corrupt_bytes, random_message};

/// ApiVersions follows each tested request. It ends a long poll, and gets a response even if that has none.
const TRAILING_REQUEST: &[u8] = &[0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 2, 0, 0];

/// Whether the request got a response, or may still get one. Otherwise the connection was closed.
async fn gets_response(address: SocketAddr, api: &Api, version: i16, body: &[u8]) -> bool {
    let tags: &[u8] = if version >= api.schema.flexible_from { &[0] } else { &[] };
    let request =
        [&api.key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 1, 0, 0], tags, body].concat();
    let mut stream = TcpStream::connect(address).await.expect("the broker listens");
    stream
        .write_all(&[&(request.len() as u32).to_be_bytes()[..], &request, TRAILING_REQUEST].concat())
        .await
        .expect("it reads");
    // A member waits for the rest of its group.
    let may_wait = api.name == "JoinGroup";
    let wait_max = Duration::from_millis(if may_wait { 100 } else { 60_000 });
    match timeout(wait_max, stream.read_u64()).await {
        Ok(start) => start.is_ok_and(|length_and_correlation| length_and_correlation as u32 == 1),
        Err(_) if may_wait => true,
        Err(_) => panic!("{} {version} hangs: {body:?}", api.name),
    }
}

#[tokio::test]
async fn every_advertised_version_is_served_despite_damaged_requests() -> anyhow::Result<()> {
    let any_port = Some(SocketAddr::from(([127, 0, 0, 1], 0)));
    let mut cluster =
        EmbeddedCluster::start(1, |_, builder| builder.first_start(FirstStart::Alone).kafka(any_port))
            .await?;
    let broker = cluster.brokers.remove(0);
    let (address, mut random) = (broker.kafka_address().expect("it was given one"), SplitMix64::new(4));
    let versions = APIS.iter().flat_map(|api| (api.since..=api.until).map(move |version| (api, version)));
    let requests = if std::env::var_os("QUIRE_CHAOS").is_some() { 2000 } else { versions.clone().count() };
    for (api, version) in versions.cycle().take(requests) {
        // Metadata 1 creates the topic that the requests name.
        assert!(gets_response(address, &APIS[3], 1, b"\0\0\0\x01\0\x05topic").await);
        let mut body = random_message(api.schema, version, &mut random, true);
        let is_acks_none = api.name == "Produce"
            && super::produce::request::parse(body[..].into(), version)
                .is_ok_and(|request| request.acks == 0);
        assert_eq!(
            gets_response(address, api, version, &body).await,
            !is_acks_none,
            "{} {version}: {body:?}",
            api.name
        );
        corrupt_bytes(&mut body, &mut random);
        gets_response(address, api, version, &body).await;
    }
    assert!(broker.shutdown().await.clean);
    Ok(())
}
