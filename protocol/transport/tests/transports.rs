//! One suite for both transports, on loopback: callers rely on the same behaviour from each.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ConnectionError, ReadError, VarInt, WriteError};
use quire_protocol::limits;
use quire_transport::{Connection, RecvStream, SendStream, tcp};
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const CODE: VarInt = VarInt::from_u32(7);
const SETTINGS: tcp::Settings = tcp::Settings {
    stream_window_bytes: limits::STREAM_WINDOW_BYTES,
    connection_window_bytes: limits::CONNECTION_WINDOW_BYTES,
    idle_timeout: limits::CLIENT_IDLE_TIME_MAX,
};

type Stream = (SendStream, RecvStream);

/// Runs each test over both transports, with the client's and the broker's end.
macro_rules! over_both_transports {
    ($($test:ident),* $(,)?) => {
        over_both_transports!(@ over_quic, quic_pair, $($test),*);
        over_both_transports!(@ over_tcp, tcp_pair, $($test),*);
    };
    (@ $module:ident, $pair:ident, $($test:ident),*) => {
        mod $module {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() {
                let (client, broker) = super::$pair().await;
                let test = tokio::time::timeout(std::time::Duration::from_secs(60), super::$test(client, broker));
                test.await.expect("it ends");
            })*
        }
    };
}

over_both_transports!(
    bytes_arrive_whole_and_in_order_in_both_directions,
    streams_that_are_not_read_stop_no_other,
    a_rejection_is_readable_after_the_writes_fail,
    a_reset_is_no_regular_end,
    a_finished_stream_is_delivered_after_its_drop,
    a_waiting_reader_notices_the_end_of_its_connection,
    a_dropped_stream_stops_the_writer,
    abandoned_streams_leave_the_connection_usable,
    a_window_of_small_writes_may_wait_unread,
    a_client_gets_the_close_code_on_its_waiting_streams,
    a_finished_stream_outlives_the_close,
    dropping_the_last_handle_closes_the_connection,
);

async fn bytes_arrive_whole_and_in_order_in_both_directions(client: Connection, broker: Connection) {
    let sent: Bytes = (0..3 * limits::STREAM_WINDOW_BYTES).map(|index| (index % 251) as u8).collect();
    let ((mut send, mut recv), (mut broker_send, mut broker_recv)) = open(&client, &broker).await;
    let mut chunks = [sent.slice(..1), Bytes::new(), sent.slice(1..70_000), sent.slice(70_000..)];
    let write = async {
        send.write_all_chunks(&mut chunks).await.expect("written");
        send.finish();
    };
    let echo = async {
        let mut chunks = [const { Bytes::new() }; 8];
        while let Some(count) = broker_recv.read_chunks(&mut chunks).await.expect("read") {
            broker_send.write_all(&chunks[..count].concat()).await.expect("written");
        }
        broker_send.finish();
    };
    let ((), (), received) = tokio::join!(write, echo, read_to_end(&mut recv));
    assert!(received == sent);
}

async fn streams_that_are_not_read_stop_no_other(client: Connection, broker: Connection) {
    let mut unread = Vec::new();
    for _ in 0..3 {
        let ((mut send, recv), at_broker) = open(&client, &broker).await;
        // Nearly a window is written at once, and the rest waits forever.
        send.write_all(&vec![0; limits::STREAM_WINDOW_BYTES as usize - 1]).await.expect("written");
        let blocked = tokio::spawn(async move { send.write_all(&vec![0; 1 << 20]).await });
        unread.push((blocked, recv, at_broker));
    }
    transfer(&client, &broker, 2 * limits::CONNECTION_WINDOW_BYTES as usize).await;
    assert!(unread.iter().all(|(blocked, ..)| !blocked.is_finished()));
}

async fn a_rejection_is_readable_after_the_writes_fail(client: Connection, broker: Connection) {
    // More rounds than the connection's window would allow if discarded bytes stayed counted.
    for _ in 0..10 {
        let ((mut send, mut recv), (mut broker_send, mut broker_recv)) = open(&client, &broker).await;
        send.write_all(&vec![0; limits::STREAM_WINDOW_BYTES as usize - 1]).await.expect("written");
        broker_recv.stop(CODE);
        broker_send.write_all(b"why").await.expect("written");
        drop((broker_send, broker_recv));
        let error = send.write_all(&vec![0; 64 << 20]).await.expect_err("the broker has stopped reading");
        assert_matches!(error, WriteError::Stopped(_), "{error}");
        assert_eq!(read_to_end(&mut recv).await, b"why");
    }
}

/// quinn reports a stop only to a write for which the connection has room, so a writer with full windows waited forever.
#[tokio::test]
async fn a_quic_writer_notices_a_stop_while_its_send_window_is_full() {
    let (client, broker) = quic_pair().await;
    let ((mut send, _recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    let Connection::Quic(quic) = &client else { unreachable!("the pair uses QUIC") };
    quic.set_send_window(0);
    broker_recv.stop(CODE);
    let writes = async { [send.write_all(b"!").await, send.write_all_chunks(&mut ["!".into()]).await] };
    let written = timeout(Duration::from_secs(20), writes).await.expect("the writes end");
    assert_eq!(written, [Err(WriteError::Stopped(CODE)), Err(WriteError::Stopped(CODE))]);
}

async fn a_reset_is_no_regular_end(client: Connection, broker: Connection) {
    let ((mut send, _recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    send.write_all(b"unread").await.expect("written");
    transfer(&client, &broker, 1).await;
    send.reset(CODE);
    broker_recv.abandoned().await;
    assert!(!matches!(broker_recv.read(&mut [0]).await, Ok(Some(_))), "the unread bytes are discarded");

    let ((_send, mut recv), (mut broker_send, _broker_recv)) = open(&client, &broker).await;
    broker_send.reset(CODE);
    assert_matches!(recv.read(&mut [0]).await, Err(ReadError::Reset(_)));
}

/// A producer without acknowledgements does this.
async fn a_finished_stream_is_delivered_after_its_drop(client: Connection, broker: Connection) {
    let ((mut send, recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    send.write_all_chunks(&mut [vec![0; 3 << 20].into()]).await.expect("written");
    send.finish();
    drop((send, recv));
    assert_eq!(read_to_end(&mut broker_recv).await.len(), 3 << 20);
}

async fn a_waiting_reader_notices_the_end_of_its_connection(client: Connection, broker: Connection) {
    let (at_client, (mut broker_send, mut throttled)) = open(&client, &broker).await;
    let (_at_client, (_broker_send, mut reading)) = open(&client, &broker).await;
    drop(at_client);
    broker_send.stopped().await;
    let mut byte = [0];
    let close = async { client.close(CODE, b"") };
    let ((), read, ()) = tokio::join!(throttled.abandoned(), reading.read(&mut byte), close);
    assert_matches!(read, Err(ReadError::ConnectionLost(_)));
}

async fn a_dropped_stream_stops_the_writer(client: Connection, broker: Connection) {
    let (at_client, (mut broker_send, _broker_recv)) = open(&client, &broker).await;
    drop(at_client);
    broker_send.stopped().await;
    assert_matches!(broker_send.write_all(b"late").await, Err(WriteError::Stopped(_)));
}

/// HTTP/2 libraries take many resets for an attack, and close the connection.
async fn abandoned_streams_leave_the_connection_usable(client: Connection, broker: Connection) {
    let server = tokio::spawn(async move {
        loop {
            let (mut send, mut recv) = broker.accept_stream().await.expect("the connection stays open");
            tokio::spawn(async move {
                while let Ok(Some(_)) = recv.read(&mut [0]).await
                    && send.write_all(b"x").await.is_ok()
                {}
            });
        }
    });
    for _ in 0..3 {
        let mut streams = Vec::new();
        for _ in 0..3000 {
            let (mut send, recv) = client.open_stream().await.expect("opened");
            send.write_all(b"ab").await.expect("written");
            streams.push((send, recv));
        }
        streams.iter_mut().step_by(2).for_each(|(send, _)| send.reset(CODE));
    }
    let (mut send, mut recv) = client.open_stream().await.expect("opened");
    send.write_all(b"a").await.expect("written");
    recv.read_exact(&mut [0]).await.expect("answered");
    assert!(!server.is_finished());
}

/// A throttled producer without acknowledgements does this. h2 counts small unread frames against the connection.
async fn a_window_of_small_writes_may_wait_unread(client: Connection, broker: Connection) {
    const SMALLEST_BATCH: [u8; 68] = [0; 68];
    let count = limits::STREAM_WINDOW_BYTES as usize / SMALLEST_BATCH.len();
    let ((mut send, _recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    for _ in 0..count {
        send.write_all(&SMALLEST_BATCH).await.expect("written");
    }
    send.finish();
    send.stopped().await;
    transfer(&client, &broker, 1).await;
    assert_eq!(read_to_end(&mut broker_recv).await.len(), count * SMALLEST_BATCH.len());
}

async fn a_client_gets_the_close_code_on_its_waiting_streams(client: Connection, broker: Connection) {
    let ((_send, mut recv), (mut broker_send, mut broker_recv)) = open(&client, &broker).await;
    let (mut unaccepted_send, mut unaccepted) = client.open_stream().await.expect("opened");
    unaccepted_send.write_all(b"hello").await.expect("written");
    broker.close(CODE, b"the reason");
    assert!(broker_send.write_all(b"late").await.is_err() && broker_recv.read(&mut [0]).await.is_err());
    // QUIC still hands out the second stream if it has arrived before the close.
    let _arrived = broker.accept_stream().await;
    assert_eq!(broker.accept_stream().await.err(), Some(ConnectionError::LocallyClosed));

    let expected = quinn::ApplicationClose { error_code: CODE, reason: "the reason".into() };
    let expected = ConnectionError::ApplicationClosed(expected);
    for recv in [&mut recv, &mut unaccepted] {
        assert_eq!(recv.read(&mut [0]).await, Err(ReadError::ConnectionLost(expected.clone())));
    }
    assert_eq!(client.open_stream().await.err(), Some(expected));
}

/// A stopping broker closes after its last acknowledgements.
async fn a_finished_stream_outlives_the_close(client: Connection, broker: Connection) {
    let ((_send, mut recv), (mut broker_send, _broker_recv)) = open(&client, &broker).await;
    for _ in 0..3000 {
        broker_send.write_all(&[1; 1000]).await.expect("written");
    }
    broker_send.finish();
    broker_send.stopped().await;
    broker.close(CODE, b"");
    client.closed().await;
    assert_eq!(read_to_end(&mut recv).await.len(), 3_000_000);
}

async fn dropping_the_last_handle_closes_the_connection(client: Connection, broker: Connection) {
    let ((mut send, recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    drop(client);
    send.write_all(b"a stream keeps it open").await.expect("written");
    broker_recv.read_exact(&mut [0; 22]).await.expect("read");
    drop((send, recv));
    broker.closed().await;
}

/// A tunnel accepts everything at once and delivers it slowly, so pings wait behind the data and no write ever blocks.
#[tokio::test(start_paused = true)]
async fn a_slow_tcp_transfer_outlasts_the_idle_timeout_in_both_directions() {
    let ((at_client, near), (far, at_broker)) = (tcp_sockets().await, tcp_sockets().await);
    let transfers = async {
        let (client, broker) = tcp_handshake(at_client, at_broker, SETTINGS).await;
        let ((mut client_send, mut client_recv), (mut broker_send, mut broker_recv)) =
            open(&client, &broker).await;
        let sent: Vec<u8> = (0..=250).cycle().take(400_000).collect();
        for (send, recv) in [(&mut client_send, &mut broker_recv), (&mut broker_send, &mut client_recv)] {
            let mut received = vec![0; sent.len()];
            send.write_all(&sent).await.expect("written");
            recv.read_exact(&mut received).await.expect("read");
            assert!(received == sent);
            assert_eq!((client.close_reason(), broker.close_reason()), (None, None));
        }
    };
    tokio::select! {
        () = relay_slowly(&near, &far) => {}
        () = relay_slowly(&far, &near) => {}
        () = transfers => {}
    }
}

/// Relays 10,000 bytes a second, forever.
async fn relay_slowly(from: &TcpStream, to: &TcpStream) {
    to.set_nodelay(true).expect("an open socket");
    let (mut queue, mut ticks) = (Vec::new(), tokio::time::interval(Duration::from_millis(50)));
    loop {
        ticks.tick().await;
        while from.try_read_buf(&mut queue).is_ok_and(|count| count > 0) {}
        let count = to.try_write(&queue[..queue.len().min(500)]).unwrap_or(0);
        queue.drain(..count);
    }
}

#[tokio::test]
async fn an_idle_tcp_connection_stays_open_and_a_cut_one_times_out_at_both_ends() {
    let ((at_client, mut near), (mut far, at_broker)) = (tcp_sockets().await, tcp_sockets().await);
    let idle_timeout = Duration::from_secs(1);
    let mut relay = Box::pin(tokio::io::copy_bidirectional(&mut near, &mut far));
    let (client, broker) = tokio::select! {
        _ = &mut relay => panic!("the relay ended"),
        pair = tcp_handshake(at_client, at_broker, tcp::Settings { idle_timeout, ..SETTINGS }) => pair,
    };
    timeout(idle_timeout * 5 / 2, &mut relay).await.expect_err("pings keep both ends open");

    // The sockets stay open, and carry nothing.
    assert_eq!(
        tokio::join!(client.closed(), broker.closed()),
        (ConnectionError::TimedOut, ConnectionError::TimedOut)
    );
}

#[tokio::test]
async fn a_tcp_peer_that_does_not_read_holds_one_send_window() {
    let ((at_client, mut near), (mut far, at_broker)) = (tcp_sockets().await, tcp_sockets().await);
    let mut relay = Box::pin(tokio::io::copy_bidirectional(&mut near, &mut far));
    let huge = tcp::Settings { connection_window_bytes: 1 << 30, ..SETTINGS };
    let set_up = async {
        let (client, broker) = tcp_handshake(at_client, at_broker, huge).await;
        let mut streams = Vec::new();
        for _ in 0..100 {
            streams.push(open(&client, &broker).await);
        }
        streams
    };
    let mut streams =
        tokio::select! { _ = &mut relay => panic!("the relay ended"), streams = set_up => streams };
    tokio::time::pause();
    let mut accepted = 0;
    for (_, (send, _)) in &mut streams {
        while let Ok(count) = timeout(Duration::from_millis(1), send.write(&[0; 100_000])).await {
            accepted += count.expect("written");
        }
    }
    // The kernel's buffers take a few megabytes too.
    assert!((limits::SEND_WINDOW_BYTES_MIN as usize / 2..20 << 20).contains(&accepted), "{accepted}");
}

#[tokio::test]
async fn short_unread_tcp_frames_hold_no_large_buffers() {
    let (client, broker) = tcp_pair().await;
    let ((mut send, _recv), (_broker_send, mut broker_recv)) = open(&client, &broker).await;
    for _ in 0..100 {
        send.write_all(b"x").await.expect("written");
        transfer(&client, &broker, 60_000).await;
    }
    // Each chunk may be a slice of another buffer.
    let mut chunks = [const { Bytes::new() }; 100];
    let count = broker_recv.read_chunks(&mut chunks).await.expect("read").expect("open");
    assert!(count < 50 && chunks.concat().len() > 50, "{count} chunks");
}

#[tokio::test]
async fn a_tcp_client_closes_before_its_socket_does() {
    let ((at_client, mut near), (mut far, at_broker)) = (tcp_sockets().await, tcp_sockets().await);
    let ((mut from_client, mut to_client), (mut from_broker, mut to_broker)) = (near.split(), far.split());
    // The relay passes on data, and not the end of a socket.
    let relay = async {
        let _ = tokio::join!(
            tokio::io::copy(&mut from_client, &mut to_broker),
            tokio::io::copy(&mut from_broker, &mut to_client)
        );
        std::future::pending().await
    };
    let closed = async {
        let (client, broker) = tcp_handshake(at_client, at_broker, SETTINGS).await;
        client.close(CODE, b"");
        broker.closed().await
    };
    let reason = tokio::select! { never = relay => never, reason = closed => reason };
    assert_eq!(reason, ConnectionError::Reset, "and not a timeout");
}

/// An error with a TLS alert's code would tell the client that its certificate is rejected, which is final.
#[tokio::test]
async fn a_damaged_tls_record_is_no_rejection() {
    for is_towards_broker in [true, false] {
        let ((at_client, mut near), (mut far, at_broker)) = (tcp_sockets().await, tcp_sockets().await);
        let (client, _broker) = tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut near, &mut far) => panic!("the relay ended"),
            pair = tcp_handshake(at_client, at_broker, SETTINGS) => pair,
        };
        let record = [&[23, 3, 3, 0, 32][..], &[0; 32]].concat();
        let written =
            if is_towards_broker { far.write_all(&record).await } else { near.write_all(&[0; 8]).await };
        written.expect("written");
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
        match client.closed().await {
            ConnectionError::TransportError(error) => assert!(u64::from(error.code) < 0x100, "{error}"),
            other => assert_eq!(other, ConnectionError::Reset),
        }
    }
}

#[tokio::test]
async fn tcp_handshake_errors_are_those_of_quic() {
    let alert = |error| match error {
        ConnectionError::TransportError(error) => u64::from(error.code) - 0x100,
        other => panic!("{other}"),
    };
    let (endpoint, name) = (tcp::Endpoint::default(), || "localhost".try_into().expect("a name"));
    let (client, mut server) = tcp_sockets().await;
    server.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.expect("written");
    let error = endpoint.connect(client, tls_configs().0.into(), name(), SETTINGS).await.expect_err("no TLS");
    assert_eq!(alert(error), 120, "no application protocol");

    let (client, server) = tcp_sockets().await;
    let (connected, accepted) = tokio::join!(
        endpoint.connect(client, tls_configs().0.into(), name(), SETTINGS),
        endpoint.accept(server, tls_configs().1.into(), SETTINGS),
    );
    assert_eq!(alert(connected.expect_err("another authority")), 42, "bad certificate");
    assert_matches!(accepted, Err(ConnectionError::ConnectionClosed(_)));
}

/// Opens a stream, and returns its halves at the client and at the broker.
async fn open(client: &Connection, broker: &Connection) -> (Stream, Stream) {
    let (mut send, recv) = client.open_stream().await.expect("opened");
    send.write_all(b"!").await.expect("written");
    let (broker_send, mut broker_recv) = broker.accept_stream().await.expect("accepted");
    broker_recv.read_exact(&mut [0]).await.expect("read");
    ((send, recv), (broker_send, broker_recv))
}

async fn transfer(client: &Connection, broker: &Connection, length: usize) {
    let ((mut send, _recv), (_broker_send, mut broker_recv)) = open(client, broker).await;
    let (sent, mut received) = (vec![0; length], vec![0; length]);
    let (written, read) = tokio::join!(send.write_all(&sent), broker_recv.read_exact(&mut received));
    assert_eq!((written, read), (Ok(()), Ok(())));
}

async fn read_to_end(recv: &mut RecvStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    recv.read_to_end(&mut bytes).await.expect("it ends regularly");
    bytes
}

/// Returns configurations that trust each other, and no other pair.
fn tls_configs() -> (rustls::ClientConfig, rustls::ServerConfig) {
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).expect("a certificate");
    let (provider, versions) = (Arc::new(quire_transport::provider()), &[&rustls::version::TLS13]);
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let server = rustls::ServerConfig::builder_with_provider(Arc::clone(&provider));
    let server = server.with_protocol_versions(versions).expect("TLS 1.3").with_no_client_auth();
    let mut server = server.with_single_cert(vec![made.cert.der().clone()], key).expect("its key");
    let mut roots = rustls::RootCertStore::empty();
    roots.add(made.cert.der().clone()).expect("a certificate");
    let client = rustls::ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
    let mut client = client.expect("TLS 1.3").with_root_certificates(roots).with_no_client_auth();
    (client.alpn_protocols, server.alpn_protocols) = (vec![b"test".into()], vec![b"test".into()]);
    (client, server)
}

async fn tcp_sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let client = TcpStream::connect(listener.local_addr().expect("bound")).await.expect("connected");
    (client, listener.accept().await.expect("accepted").0)
}

async fn tcp_handshake(
    client: TcpStream,
    broker: TcpStream,
    settings: tcp::Settings,
) -> (Connection, Connection) {
    let (endpoint, (client_tls, broker_tls)) = (tcp::Endpoint::default(), tls_configs());
    let name = "localhost".try_into().expect("a name");
    let connecting = endpoint.connect(client, client_tls.into(), name, settings);
    let accepting = endpoint.accept(broker, broker_tls.into(), settings);
    let (client, broker) = tokio::try_join!(connecting, accepting).expect("a handshake");
    broker.set_streams_max(limits::STREAMS_MAX);
    (client, broker)
}

async fn tcp_pair() -> (Connection, Connection) {
    let (client, broker) = tcp_sockets().await;
    tcp_handshake(client, broker, SETTINGS).await
}

async fn quic_pair() -> (Connection, Connection) {
    let loopback = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
    let transport = || {
        let mut transport = quire_transport::transport(loopback.ip());
        transport.max_concurrent_bidi_streams(limits::STREAMS_MAX.into());
        Arc::new(transport)
    };
    let (client_tls, broker_tls) = tls_configs();
    let mut server =
        quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(broker_tls).expect("TLS 1.3")));
    let mut config =
        quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(client_tls).expect("TLS 1.3")));
    server.transport_config(transport());
    config.transport_config(transport());
    let broker = quinn::Endpoint::server(server, loopback).expect("a port");
    let client = quinn::Endpoint::client(loopback).expect("a port");
    let connecting =
        client.connect_with(config, broker.local_addr().expect("bound"), "localhost").expect("a name");
    let accepting = async { broker.accept().await.expect("a client").await };
    let (client, broker) = tokio::try_join!(connecting, accepting).expect("a handshake");
    (Connection::Quic(client), Connection::Quic(broker))
}
