//! Tests of peer connections and their authentication, on loopback.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use quire_node::tls::authority::{Authority, Subject, new_key};
use quire_node::tls::certificates::Identity;
use quire_node::tls::peers::{PeerIdentity, broker_subject};
use quire_node::tls::trust::Trust;
use quire_protocol::rpc::peer::{HeartbeatRequest, HeartbeatResponse};
use rcgen::ExtendedKeyUsagePurpose;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(10);
const CLUSTER_ID: &str = "c1";

/// Responds to heartbeats with the caller's id, echoes Raft messages and streams, and ignores renewals. Returns the count of requests.
fn serve_echo(peers: &Peers) -> Arc<AtomicUsize> {
    let served = Arc::new(AtomicUsize::new(0));
    peers.register(request_kind!(Heartbeat), served.clone(), |served, from, _| async move {
        served.fetch_add(1, Ordering::Relaxed);
        response::Body::Heartbeat(HeartbeatResponse { controller_id: from.0, ..Default::default() })
    });
    peers.register(request_kind!(Raft), served.clone(), |served, _, bytes| async move {
        served.fetch_add(1, Ordering::Relaxed);
        response::Body::Raft(bytes)
    });
    peers.register(request_kind!(Renew), served.clone(), |served, _, _| {
        served.fetch_add(1, Ordering::Relaxed);
        std::future::pending()
    });
    peers.register_replicate_streams(|_, _, mut send, mut recv| async move {
        while let Ok(Some(chunk)) = recv.read_chunk(usize::MAX, true).await {
            if send.write_chunk(chunk.bytes).await.is_err() {
                return;
            }
        }
        let _ = send.finish();
    });
    peers.serve();
    served
}

struct Cluster {
    authority: Authority,
    revoked: Arc<RevokedSerials>,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster { authority: Authority::create().expect("made"), revoked: Arc::default() }
    }

    fn issue_identity(&self, subject: &Subject) -> Identity {
        let key = new_key().expect("a key");
        let certificate_pem = self.authority.sign(subject, &key).expect("signed");
        Identity { certificate_pem, key_pem: key.serialize_pem() }
    }

    fn options(&self, broker: u32, identity: &Identity) -> PeersOptions {
        PeersOptions {
            broker: BrokerId(broker),
            cluster_id: CLUSTER_ID.to_owned(),
            version: env!("CARGO_PKG_VERSION"),
            listen: "127.0.0.1:0".parse().expect("an address"),
            trust: Arc::new(Trust::new(&self.authority.pem).expect("usable")),
            certificate: Arc::new(BrokerCertificate::new(identity, &self.authority.pem).expect("usable")),
            revoked: Arc::clone(&self.revoked),
            reset_key: ResetKey([7; ResetKey::LEN]),
            sockets: Default::default(),
            control: Handle::current(),
        }
    }

    fn open_peers(&self, broker: u32) -> Peers {
        let identity = self.issue_identity(&broker_subject(BrokerId(broker), &[]));
        Peers::open(self.options(broker, &identity)).expect("it opens")
    }

    /// Returns a serving broker, and a caller that knows its address.
    fn server_and_caller(&self) -> (Peers, Peers, Arc<AtomicUsize>) {
        let (called, caller) = (self.open_peers(1), self.open_peers(2));
        let served = serve_echo(&called);
        set_peer_address(&caller, &called, 1);
        (called, caller, served)
    }
}

fn set_peer_address(caller: &Peers, called: &Peers, broker: u32) {
    let address = HostPort { host: called.address().ip().to_string(), port: called.address().port() };
    caller.set_address(BrokerId(broker), address);
}

fn heartbeat_request() -> request::Body {
    request::Body::Heartbeat(HeartbeatRequest::default())
}

async fn id_seen_by_server(caller: &Peers) -> Result<u32, PeerError> {
    match caller.call(BrokerId(1), heartbeat_request(), TIMEOUT).await? {
        response::Body::Heartbeat(reply) => Ok(reply.controller_id),
        other => panic!("answered {other:?}"),
    }
}

async fn expect_refusal(caller: &Peers) -> String {
    id_seen_by_server(caller).await.expect_err("it must be refused").to_string()
}

#[tokio::test]
async fn a_broker_is_known_by_its_certificate_and_reached_in_both_lanes() {
    let (called, caller, _) = Cluster::new().server_and_caller();
    assert_eq!(id_seen_by_server(&caller).await, Ok(2));
    let outcome = caller.call(BrokerId(9), heartbeat_request(), TIMEOUT).await;
    assert_eq!(outcome, Err(PeerError::Unknown(BrokerId(9))));
    let on_data_lane = caller.call_for_clients(BrokerId(1), heartbeat_request(), TIMEOUT).await;
    assert_matches!(on_data_lane, Ok(response::Body::Heartbeat(_)));
    let (mut send, mut recv) =
        caller.open_stream(BrokerId(1), StreamKind::Replicate, 3).await.expect("opened");
    send.write_all(b"frames").await.expect("written");
    send.finish().expect("open");
    assert_eq!(recv.read_to_end(100).await.expect("read"), b"frames");
    assert_eq!(id_seen_by_server(&called).await, Ok(1), "a broker may call itself");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_data_connection_works_while_the_control_thread_is_blocked() {
    let cluster = Cluster::new();
    let control = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let identity = cluster.issue_identity(&broker_subject(BrokerId(1), &[]));
    let options = PeersOptions { control: control.handle().clone(), ..cluster.options(1, &identity) };
    let called = Peers::open(options).expect("it opens");
    let caller = cluster.open_peers(2);
    serve_echo(&called);
    set_peer_address(&caller, &called, 1);
    let (mut send, mut recv) =
        caller.open_stream(BrokerId(1), StreamKind::Replicate, 0).await.expect("opened");

    let (on_blocked, blocked) = tokio::sync::oneshot::channel();
    let (unblock, unblocked) = std::sync::mpsc::channel::<()>();
    control.spawn(async move { (on_blocked.send(()), unblocked.recv()) });
    blocked.await.expect("the task runs");
    send.write_all(b"frames").await.expect("written");
    send.finish().expect("open");
    let echo = timeout(TIMEOUT, recv.read_to_end(100)).await;
    drop(unblock);
    control.shutdown_background();
    assert_eq!(echo.expect("it needs no control thread").expect("read"), b"frames");
}

#[tokio::test]
async fn a_second_broker_cannot_share_the_peer_port() {
    let cluster = Cluster::new();
    let (called, caller, _) = cluster.server_and_caller();
    caller.open_stream(BrokerId(1), StreamKind::Replicate, 0).await.expect("opened");
    let identity = cluster.issue_identity(&broker_subject(BrokerId(3), &[]));
    let second = Peers::open(PeersOptions { listen: called.address(), ..cluster.options(3, &identity) });
    assert_matches!(second, Err(PeersOpenError::Listen { source, .. }) if source.kind() == io::ErrorKind::AddrInUse);
}

#[tokio::test]
async fn requests_and_streams_are_unavailable_until_they_are_registered() {
    let cluster = Cluster::new();
    let (called, caller) = (cluster.open_peers(1), cluster.open_peers(2));
    called.serve();
    set_peer_address(&caller, &called, 1);
    let error = id_seen_by_server(&caller).await.expect_err("it has no handler");
    assert_matches!(error, PeerError::Failed { code: ErrorCode::Unavailable, .. }, "{error}");
    let (_send, mut recv) = caller.open_stream(BrokerId(1), StreamKind::Replicate, 0).await.expect("opened");
    assert_eq!(recv.read(&mut [0]).await, Err(quinn::ReadError::Reset(close_code(ErrorCode::Unavailable))));
    called.register(request_kind!(Heartbeat), (), |(), _, _| async {
        response::Body::Heartbeat(HeartbeatResponse::default())
    });
    assert_eq!(id_seen_by_server(&caller).await, Ok(0));
}

#[tokio::test]
async fn data_connections_are_spread_over_the_endpoints() {
    let (_called, caller, _) = Cluster::new().server_and_caller();
    for spread in 0..2 * limits::PEER_DATA_CONNECTIONS {
        caller.open_stream(BrokerId(1), StreamKind::Replicate, spread).await.expect("opened");
    }
    caller.call_for_clients(BrokerId(1), heartbeat_request(), TIMEOUT).await.expect("answered");
    let mut connections: Vec<_> = caller.shared.data_calls.iter().map(Endpoint::open_connections).collect();
    connections.sort_unstable();
    assert_eq!(connections, [0, 1, 1, 1]);
}

#[tokio::test]
async fn certificates_of_clients_and_other_clusters_are_rejected() {
    let cluster = Cluster::new();
    let (called, _, served) = cluster.server_and_caller();
    let of_client = Subject {
        principal: "broker-2".to_owned(),
        names: Vec::new(),
        usages: vec![ExtendedKeyUsagePurpose::ClientAuth],
        series: Default::default(),
    };
    let without_id = Subject { principal: "broker".to_owned(), ..broker_subject(BrokerId(2), &[]) };
    let elsewhere = Cluster::new().issue_identity(&broker_subject(BrokerId(2), &[]));
    for (who, identity) in [
        ("a client whose name reads like a broker's", cluster.issue_identity(&of_client)),
        ("a certificate of no broker in particular", cluster.issue_identity(&without_id)),
        ("a broker of another authority", elsewhere),
    ] {
        let caller = Peers::open(cluster.options(2, &identity)).expect("it opens");
        set_peer_address(&caller, &called, 1);
        let error = id_seen_by_server(&caller).await.expect_err(who);
        assert_matches!(error, PeerError::Unreachable { .. }, "{who}: {error}");
    }
    assert_eq!(served.load(Ordering::Relaxed), 0, "nothing of theirs was looked at");
}

#[tokio::test]
async fn server_with_another_brokers_certificate_is_rejected() {
    // A host name that looks like another broker's name must not grant that identity.
    let cluster = Cluster::new();
    let named = broker_subject(BrokerId(2), &["broker-1".to_owned(), "localhost".to_owned()]);
    let impostor = Peers::open(cluster.options(1, &cluster.issue_identity(&named))).expect("it opens");
    serve_echo(&impostor);
    let caller = cluster.open_peers(3);
    set_peer_address(&caller, &impostor, 1);
    let error = expect_refusal(&caller).await;
    assert!(error.contains("by its certificate it is broker-2"), "{error}");
}

#[tokio::test]
async fn caller_identity_comes_from_its_certificate() {
    let cluster = Cluster::new();
    let (called, _, _) = cluster.server_and_caller();
    let identity = cluster.issue_identity(&broker_subject(BrokerId(2), &[]));
    let liar = Peers::open(cluster.options(3, &identity)).expect("it opens");
    set_peer_address(&liar, &called, 1);
    assert_eq!(id_seen_by_server(&liar).await, Ok(2));
}

#[tokio::test]
async fn peer_with_the_same_broker_id_is_rejected() {
    let cluster = Cluster::new();
    let (called, _, _) = cluster.server_and_caller();
    let identity = cluster.issue_identity(&broker_subject(BrokerId(1), &[]));
    let copy = Peers::open(cluster.options(4, &identity)).expect("it opens");
    set_peer_address(&copy, &called, 1);
    assert!(id_seen_by_server(&copy).await.is_err());
}

#[tokio::test]
async fn peer_with_another_cluster_id_gets_the_reason() {
    let cluster = Cluster::new();
    let (called, _, _) = cluster.server_and_caller();
    let identity = cluster.issue_identity(&broker_subject(BrokerId(2), &[]));
    let options = PeersOptions { cluster_id: "c2".to_owned(), ..cluster.options(2, &identity) };
    let stranger = Peers::open(options).expect("it opens");
    set_peer_address(&stranger, &called, 1);
    let error = expect_refusal(&stranger).await;
    assert!(error.contains("this is cluster c1, the caller belongs to c2"), "{error}");
}

#[tokio::test]
async fn revocation_closes_connections_and_rejects_new_ones() {
    let cluster = Cluster::new();
    let called = cluster.open_peers(1);
    serve_echo(&called);
    let identity = cluster.issue_identity(&broker_subject(BrokerId(2), &[]));
    let der = CertificateDer::from_pem_slice(identity.certificate_pem.as_bytes()).expect("PEM");
    let serial = PeerIdentity::of(&der).expect("a broker's").serial;
    // The caller does not have the revocation list yet.
    let options = PeersOptions { revoked: Arc::default(), ..cluster.options(2, &identity) };
    let caller = Peers::open(options).expect("it opens");
    set_peer_address(&caller, &called, 1);
    assert_eq!(id_seen_by_server(&caller).await, Ok(2));

    assert!(cluster.revoked.replace(BTreeSet::from([serial])));
    called.close_revoked(&cluster.revoked);
    // A request in flight may be lost; later ones are rejected.
    let mut error = id_seen_by_server(&caller).await.expect_err("revoked");
    while matches!(error, PeerError::Lost { .. }) {
        error = id_seen_by_server(&caller).await.expect_err("revoked");
    }
    assert_matches!(error, PeerError::Unreachable { .. }, "{error}");
    assert_eq!(id_seen_by_server(&called).await, Ok(1));
}

#[tokio::test]
async fn call_times_out_and_keeps_the_connection() {
    let (_called, caller, served) = Cluster::new().server_and_caller();
    assert_eq!(id_seen_by_server(&caller).await, Ok(2));
    let unanswered = request::Body::Renew(Default::default());
    let error = caller.call(BrokerId(1), unanswered, Duration::from_millis(50)).await.expect_err("no answer");
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(id_seen_by_server(&caller).await, Ok(2));
    assert_eq!(served.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn restarted_broker_is_reached_at_its_new_address() {
    let cluster = Cluster::new();
    let (called, caller, _) = cluster.server_and_caller();
    assert_eq!(id_seen_by_server(&caller).await, Ok(2));
    called.close().await;
    drop(called);
    let error = loop {
        match id_seen_by_server(&caller).await.expect_err("it is gone") {
            PeerError::Lost { .. } => {}
            error => break error,
        }
    };
    assert!(!error.is_outcome_unknown(), "{error}");
    let back = cluster.open_peers(1);
    serve_echo(&back);
    set_peer_address(&caller, &back, 1);
    assert_eq!(id_seen_by_server(&caller).await, Ok(2), "a new address is tried at once");
}

#[tokio::test]
async fn messages_are_as_long_as_the_limit_and_no_longer() {
    let (_called, caller, _) = Cluster::new().server_and_caller();
    let of = |length: usize| request::Body::Raft(vec![1; length].into());
    let long = limits::PEER_MESSAGE_BYTES_MAX - 16;
    match caller.call(BrokerId(1), of(long), TIMEOUT).await {
        Ok(response::Body::Raft(bytes)) => assert_eq!(bytes.len(), long),
        other => panic!("answered {other:?}"),
    }
    let error = caller.call(BrokerId(1), of(limits::PEER_MESSAGE_BYTES_MAX), TIMEOUT).await;
    assert_matches!(error, Err(PeerError::TooLong(_)));
}

#[tokio::test]
async fn a_long_request_gets_time_for_a_slow_link() {
    let (_called, caller, served) = Cluster::new().server_and_caller();
    let request = peer::Request { body: Some(request::Body::Raft(vec![7; 80_000].into())) };
    let request = message::encode(&request).expect("within the limit");
    let (mut send, mut recv) = caller.open_stream(BrokerId(1), StreamKind::Rpc, 0).await.expect("opened");
    tokio::time::pause();
    for piece in request[quire_protocol::stream::PREFIX_LEN..].chunks(500) {
        tokio::time::advance(Duration::from_millis(50)).await;
        send.write_all(piece).await.expect("the broker still reads");
    }
    tokio::time::resume();
    recv.read_to_end(limits::PEER_MESSAGE_BYTES_MAX).await.expect("a response");
    assert_eq!(served.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_long_response_gets_time_for_a_slow_link() {
    let (_called, caller, _) = Cluster::new().server_and_caller();
    let response = peer::Response { body: Some(response::Body::Raft(vec![7; 800_000].into())) };
    let bytes = message::encode_response(&response);
    // The response comes from a second stream, which echoes what this test writes.
    let (mut send, _unused) =
        caller.open_stream(BrokerId(1), StreamKind::Replicate, 0).await.expect("opened");
    let (mut echoed, mut recv) =
        caller.open_stream(BrokerId(1), StreamKind::Replicate, 0).await.expect("opened");
    echoed.write_all(&[&[0], &bytes[..100]].concat()).await.expect("written");
    recv.read_exact(&mut [0]).await.expect("the start has arrived");

    let deadline = Instant::now() + Duration::from_millis(500);
    let (received, ()) =
        tokio::join!(message::exchange_until(deadline, &mut send, &mut recv, vec![0]), async {
            tokio::time::sleep_until(deadline + Duration::from_millis(100)).await;
            echoed.write_all(&bytes[100..]).await.expect("written");
        });
    assert!(received.expect("it is in time").ok() == response.body);
}

#[tokio::test]
async fn oversized_length_prefix_is_rejected_before_allocation() {
    let (_called, caller, served) = Cluster::new().server_and_caller();
    let link = caller.shared.link(BrokerId(1), Lane::Control, 0).expect("known");
    let connection = link.connection(&caller.shared).await.expect("connected");
    let (mut send, mut recv) = connection.open_bi().await.expect("open");
    let lie = [&StreamKind::Rpc.prefix()[..], &u32::MAX.to_le_bytes()].concat();
    match message::exchange(&mut send, &mut recv, lie).await {
        Ok(response::Body::Failure(failure)) => assert!(failure.message.contains("exceeds the limit")),
        other => panic!("answered {other:?}"),
    }
    assert_eq!(served.load(Ordering::Relaxed), 0);
}

#[tokio::test]
#[ignore = "needs IPv6"]
async fn an_ipv6_socket_reaches_a_broker_on_ipv4() {
    let listen: SocketAddr = "[::ffff:127.0.0.1]:0".parse().expect("an address");
    std::net::UdpSocket::bind("[::1]:0").expect("this test needs IPv6 on loopback");
    let cluster = Cluster::new();
    let (called, ..) = cluster.server_and_caller();
    let identity = cluster.issue_identity(&broker_subject(BrokerId(3), &[]));
    let caller = Peers::open(PeersOptions { listen, ..cluster.options(3, &identity) }).expect("it opens");
    set_peer_address(&caller, &called, 1);
    assert_eq!(id_seen_by_server(&caller).await, Ok(3));
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "needs IPv6"]
async fn a_broker_on_the_ipv6_wildcard_reaches_both_families() {
    // Bind the wildcard address on the loopback device only.
    let sockets = quire_node::net::sockets::Sockets::new(|address| {
        let socket = socket2::Socket::new(socket2::Domain::for_address(address), socket2::Type::DGRAM, None)?;
        socket.bind_device(Some(b"lo"))?;
        socket.set_only_v6(false)?;
        socket.bind(&address.into())?;
        quinn::Runtime::wrap_udp_socket(&quinn::TokioRuntime, socket.into())
    });
    if let Some(Err(error)) = sockets.bind("[::1]:0".parse().expect("an address")) {
        panic!("this test needs IPv6 on loopback: {error}");
    }
    let cluster = Cluster::new();
    let open = |broker, listen: &str, sockets| {
        let options =
            cluster.options(broker, &cluster.issue_identity(&broker_subject(BrokerId(broker), &[])));
        Peers::open(PeersOptions { listen: listen.parse().expect("an address"), sockets, ..options })
            .expect("it opens")
    };
    let caller = open(9, "[::]:0", sockets);
    for (broker, listen) in [(1, "127.0.0.1:0"), (2, "[::1]:0")] {
        let called = open(broker, listen, Default::default());
        serve_echo(&called);
        set_peer_address(&caller, &called, broker);
        caller.call(BrokerId(broker), heartbeat_request(), TIMEOUT).await.expect(listen);
        caller.open_stream(BrokerId(broker), StreamKind::Replicate, 0).await.expect(listen);
    }
}

#[tokio::test]
async fn brokers_before_the_previous_release_exchange_no_request() {
    let cluster = Cluster::new();
    let open_release = |broker, version| {
        let identity = cluster.issue_identity(&broker_subject(BrokerId(broker), &[]));
        Peers::open(PeersOptions { version, ..cluster.options(broker, &identity) }).expect("it opens")
    };
    let own = env!("CARGO_PKG_VERSION");

    for (server, caller, old) in
        [(own, "0.1.6", Some(2)), ("0.1.6", own, Some(1)), (own, "0.2.0", None), ("0.2.0", own, None)]
    {
        let (server, caller) = (open_release(1, server), open_release(2, caller));
        let served = serve_echo(&server);
        set_peer_address(&caller, &server, 1);
        let result = id_seen_by_server(&caller).await;

        let old = old.map(BrokerId).map(OldBroker);
        assert_eq!(server.old_broker().or(caller.old_broker()), old);
        assert_eq!(served.load(Ordering::Relaxed), usize::from(old.is_none()));
        match old {
            Some(old) => assert!(result.is_err_and(|error| error.to_string().ends_with(&old.to_string()))),
            None => assert_eq!(result, Ok(2)),
        }
    }
}
