//! The first start of a broker with a list of members: it joins their cluster, or creates it.
//!
//! An empty data directory does not show whether the cluster is new or the disk was lost. So the broker
//! queries all other members in rounds, and meanwhile responds to their queries that its directory is empty.
//! Only the first member creates the cluster, and only if every other member reports an empty directory in
//! the same round. An unresponsive member may hold the cluster, so the wait has no limit.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use quinn::{Endpoint, Incoming, ServerConfig, VarInt};
use quire_base::random::random;
use quire_base::threads::DedicatedRuntime;
use quire_node::config::{Config, HostPort, Members};
use quire_node::net::closable::SocketGuard;
use quire_node::net::endpoint;
use quire_node::net::reset::ResetKey;
use quire_node::net::sockets::Sockets;
use quire_node::tls::authority::{Authority, new_key};
use quire_node::tls::certificates::{CertificatesError, Identity};
use quire_node::tls::clients::{self, BrokerCertificate};
use quire_node::tls::join_secret::Prover;
use quire_node::tls::member::JoiningKeys;
use quire_node::tls::peers::broker_subject;
use quire_node::tls::trust::Trust;
use quire_protocol::rpc::PROTOCOL_VERSION;
use quire_protocol::rpc::join::{Admission, Empty, JoinRequest, JoinResponse, join_response};
use quire_protocol::{BrokerId, limits};
use tokio::time::{sleep, timeout};

use super::admit::{encode_frame, read_frame, wrong_secret_error};
use super::client::{JoinError, check_certificate, resolve_host, send_join_request};
use crate::cluster::{BootstrapError, ClusterError, WaitLogger, start_control_runtime};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the connections of a waiting broker get to close, before they are dropped.
const CLOSE_WAIT_MAX: Duration = Duration::from_millis(250);
/// The most requests that a waiting broker handles at once.
const REQUESTS_MAX: usize = 64;

/// Whether the broker creates the cluster or joins it.
#[derive(Debug, PartialEq)]
pub(crate) enum JoinDecision {
    Found,
    Join(Admission),
}

#[derive(Debug, Clone, PartialEq)]
enum MemberResponse {
    Admitted(Admission),
    /// The member's data directory is empty.
    Empty(Empty),
    Failed(String),
}

/// Sends this broker's join requests to the other members.
struct MemberClient<'a> {
    members: &'a Members,
    keys: &'a JoiningKeys,
    names: &'a [String],
    sockets: &'a Sockets,
}

/// Responds on the client port that this broker's directory is empty.
///
/// It has a runtime of its own, so that dropping it ends all its connections. The cluster's clients connect here too.
struct WaitingServer {
    runtime: DedicatedRuntime,
    endpoint: Endpoint,
    socket: SocketGuard,
}

/// Waits until this broker is admitted or may create the cluster. The client port is then free again.
pub(crate) async fn wait_for_cluster(
    settings: &Config,
    members: &Members,
    keys: &JoiningKeys,
    names: &[String],
) -> Result<JoinDecision, BootstrapError> {
    let sockets = &settings.network.sockets;
    let server = WaitingServer::start(settings.network.listen, sockets, members.clone())?;
    let decision = MemberClient { members, keys, names, sockets }.run().await;
    server.stop().await;
    Ok(decision)
}

impl WaitingServer {
    fn start(
        address: SocketAddr,
        sockets: &Sockets,
        members: Members,
    ) -> Result<WaitingServer, BootstrapError> {
        let runtime = start_control_runtime().map_err(ClusterError::Threads)?;
        let config = server_config()?;
        let handle = runtime.handle().clone();
        let _on_runtime = handle.enter();
        let (endpoint, socket) = endpoint::open(address, config.clone(), ResetKey(random()), sockets)
            .map_err(|source| BootstrapError::Listen { address, source })?;
        let listening = endpoint.clone();
        handle.spawn(async move { serve_while_waiting(&listening, &config, &members).await });
        Ok(WaitingServer { runtime, endpoint, socket })
    }

    /// Returns once the port is free.
    async fn stop(self) {
        self.endpoint.close(VarInt::from_u32(0), b"the broker starts");
        let _ = timeout(CLOSE_WAIT_MAX, self.endpoint.wait_idle()).await;
        drop((self.endpoint, self.runtime, self.socket));
    }
}

/// Decides from the responses of the round so far. The error is the reason to keep waiting.
fn found_or_join(members: &Members, replies: &[(&HostPort, MemberResponse)]) -> Result<JoinDecision, String> {
    for (_, reply) in replies {
        if let MemberResponse::Admitted(admission) = reply {
            return Ok(JoinDecision::Join(admission.clone()));
        }
    }
    let obstacle = |member: &HostPort| match replies.iter().find(|(asked, _)| *asked == member) {
        // A stale DNS record can lead to another member that has the address now.
        Some((_, MemberResponse::Empty(Empty { address, .. }))) if *address != member.to_string() => {
            Some(format!("{address} answers in place of {member}"))
        }
        // Otherwise two brokers could each be first in their own list, and both would create a cluster.
        Some((_, MemberResponse::Empty(Empty { founder, .. })))
            if *founder != members.founder.to_string() =>
        {
            Some(format!(
                "the list of {member} starts with {founder}; give all members the same list, in the same order"
            ))
        }
        Some((_, MemberResponse::Empty(_))) => None,
        Some((_, MemberResponse::Failed(why))) => Some(why.clone()),
        Some((_, MemberResponse::Admitted(_))) | None => Some(format!("{member} has not answered")),
    };
    let obstacles: Vec<_> = members.others.iter().filter_map(obstacle).collect();
    match (obstacles.is_empty(), members.is_founder()) {
        (true, true) => Ok(JoinDecision::Found),
        (true, false) => {
            Err(format!("the first member, {}, has not founded the cluster yet", members.founder))
        }
        (false, _) => Err(obstacles.join("; ")),
    }
}

impl MemberClient<'_> {
    async fn run(&self) -> JoinDecision {
        let mut wait_log =
            WaitLogger::new("the data directory is empty, and the broker waits for the other members");
        wait_log.advice = "it cannot start until the following cause is fixed";
        loop {
            match self.query_members().await {
                Ok(entry) => return entry,
                Err(why) => wait_log.log_wait(&why),
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Queries all members once. They get the same nonce, so concurrent admissions assign the same broker id.
    async fn query_members(&self) -> Result<JoinDecision, String> {
        let nonce = &random::<16>();
        let ask = |member| async move { (member, self.query_member(member, nonce).await) };
        let mut pending: FuturesUnordered<_> = self.members.others.iter().map(ask).collect();
        let mut replies = Vec::new();
        let mut decided = found_or_join(self.members, &replies);
        while decided.is_err()
            && let Some(reply) = pending.next().await
        {
            replies.push(reply);
            decided = found_or_join(self.members, &replies);
        }
        decided
    }

    async fn query_member(&self, member: &HostPort, nonce: &[u8]) -> MemberResponse {
        let addresses = match resolve_host(member).await {
            Ok(addresses) => addresses,
            Err(error) => return error_response(member, error),
        };
        let mut last = MemberResponse::Failed(format!("{member} has no address"));
        for address in addresses {
            match self.query_address(member, address, nonce).await {
                Ok(reply) => return reply,
                Err(error) => last = error_response(member, error),
            }
        }
        last
    }

    async fn query_address(
        &self,
        member: &HostPort,
        address: SocketAddr,
        nonce: &[u8],
    ) -> Result<MemberResponse, JoinError> {
        let secret = &self.members.secret;
        let (response, connection) =
            send_join_request(member, address, None, self.sockets, |connection| JoinRequest {
                version_min: PROTOCOL_VERSION,
                version_max: PROTOCOL_VERSION,
                secret: nonce.to_vec(),
                broker_key: self.keys.broker.as_bytes().to_vec(),
                client_key: self.keys.client.as_bytes().to_vec(),
                names: self.names.to_vec(),
                is_controller: true,
                proof: secret.prove(Prover::Client, connection).as_bytes().to_vec(),
                address: self.members.own.to_string(),
                is_administrator: false,
            })
            .await?;
        Ok(match response.result {
            Some(join_response::Result::Refusal(refusal)) => {
                MemberResponse::Failed(format!("{member} refuses: {}", refusal.message))
            }
            _ if !secret.verify(Prover::Server, &connection, &response.proof) => {
                MemberResponse::Failed(format!("{member} does not prove that it has the members' secret"))
            }
            Some(join_response::Result::Admission(admission)) => {
                MemberResponse::Admitted(check_certificate(admission).map_err(JoinError::Answer)?)
            }
            Some(join_response::Result::Empty(empty)) => MemberResponse::Empty(empty),
            Some(join_response::Result::Administrator(_)) | None => {
                MemberResponse::Failed(format!("{member} gives an answer that this version does not support"))
            }
        })
    }
}

fn error_response(member: &HostPort, error: JoinError) -> MemberResponse {
    MemberResponse::Failed(match error {
        JoinError::Unreachable { why, .. } => format!("{member} cannot be reached over UDP: {why}"),
        error => error.to_string(),
    })
}

/// Creates a throwaway certificate, which TLS needs. Members authenticate each other by the shared secret.
fn server_config() -> Result<ServerConfig, BootstrapError> {
    let certify = || -> Result<_, CertificatesError> {
        let authority = Authority::create()?;
        let key = new_key()?;
        let certificate_pem = authority.sign(&broker_subject(BrokerId(1), &[]), &key)?;
        Ok((authority.pem, Identity { certificate_pem, key_pem: key.serialize_pem() }))
    };
    let (authority_pem, identity) = certify()?;
    let certificate = BrokerCertificate::new(&identity, &authority_pem)?;
    let tls = clients::server_configs(Arc::new(Trust::new(&authority_pem)?), Arc::new(certificate))?.quic;
    Ok(endpoint::server_config(tls))
}

async fn serve_while_waiting(listening: &Endpoint, server: &ServerConfig, members: &Members) {
    let mut answering = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(incoming) = listening.accept(), if answering.len() < REQUESTS_MAX => {
                answering.push(timeout(limits::JOIN_TIME_MAX, respond_empty(incoming, server, members)));
            }
            Some(_) = answering.next() => {}
            else => return,
        }
    }
}

/// Responds that this broker's directory is empty. `None` if the connection fails; the other member retries.
async fn respond_empty(incoming: Incoming, server: &ServerConfig, members: &Members) -> Option<()> {
    let transport = endpoint::transport_config(incoming.remote_address());
    let connection = endpoint::accept(incoming, server, transport)?.await.ok().filter(clients::is_joining)?;
    let (mut send, mut recv) = connection.accept_bi().await.ok()?;
    let request = JoinRequest::decode(&read_frame(&mut recv).await.ok()?[..]).ok()?;
    let response = match members.secret.verify(Prover::Client, &connection, &request.proof) {
        true => JoinResponse {
            result: Some(join_response::Result::Empty(Empty {
                address: members.own.to_string(),
                founder: members.founder.to_string(),
            })),
            proof: members.secret.prove(Prover::Server, &connection).as_bytes().to_vec(),
        },
        false => {
            JoinResponse { result: Some(join_response::Result::Refusal(wrong_secret_error())), proof: vec![] }
        }
    };
    send.write_all(&encode_frame(&response)).await.ok()?;
    send.finish().ok()?;
    connection.closed().await;
    Some(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_node::tls::authority::PublicKey;
    use quire_node::tls::join_secret::JoinSecret;

    use super::*;

    fn host_port(text: &str) -> HostPort {
        text.parse().expect("an address")
    }

    fn test_members(is_first: bool, secret: char) -> Members {
        let secret = JoinSecret::new(&secret.to_string().repeat(32)).expect("long enough");
        let founder = host_port(if is_first { "a:1" } else { "b:1" });
        Members { own: host_port("a:1"), others: vec![host_port("b:1"), host_port("c:1")], founder, secret }
    }

    fn empty_response(founder: &str, address: &str) -> MemberResponse {
        MemberResponse::Empty(Empty { address: address.to_owned(), founder: founder.to_owned() })
    }

    #[test]
    fn lists_with_different_first_entries_found_no_cluster() {
        let b = host_port("b:1");
        let c = host_port("c:1");
        let replies = [(&b, empty_response("b:1", "b:1")), (&c, empty_response("a:1", "c:1"))];
        let why = found_or_join(&test_members(true, 's'), &replies).expect_err("b would found another");
        assert!(why.starts_with("the list of b:1 starts with b:1"), "{why}");
    }

    #[test]
    fn only_the_first_member_founds_and_only_if_every_other_is_empty() {
        let b = host_port("b:1");
        let c = host_port("c:1");
        let empty = |address| empty_response("a:1", address);
        let both = [(&b, empty("b:1")), (&c, empty("c:1"))];
        assert_eq!(found_or_join(&test_members(true, 's'), &both), Ok(JoinDecision::Found));
        let led_by_b = [(&b, empty_response("b:1", "b:1")), (&c, empty_response("b:1", "c:1"))];
        assert!(
            found_or_join(&test_members(false, 's'), &led_by_b)
                .is_err_and(|why| why.contains("first member, b:1,"))
        );
        let found = found_or_join(&test_members(true, 's'), &both[..1]);
        assert_eq!(found, Err("c:1 has not answered".to_owned()));
        for (reply, why) in [
            (MemberResponse::Failed("silent".to_owned()), "silent"),
            (empty("b:1"), "b:1 answers in place of c:1"),
        ] {
            let replies = [(&b, empty("b:1")), (&c, reply)];
            assert_eq!(found_or_join(&test_members(true, 's'), &replies), Err(why.to_owned()));
        }
    }

    #[test]
    fn one_admission_is_enough() {
        let admission = Admission { broker_id: 1, ..Admission::default() };
        let decided = found_or_join(
            &test_members(true, 's'),
            &[(&host_port("c:1"), MemberResponse::Admitted(admission.clone()))],
        );
        assert_eq!(decided, Ok(JoinDecision::Join(admission)));
    }

    /// Sends a join request with the secret `s` to a loopback server, which `serve` runs.
    async fn query_test_server(serve: impl AsyncFnOnce(&Endpoint, &ServerConfig)) -> MemberResponse {
        let server = server_config().expect("made");
        let sockets = Sockets::default();
        let address = "127.0.0.1:0".parse().expect("an address");
        let (listening, _socket) =
            endpoint::open(address, server.clone(), ResetKey(random()), &sockets).expect("a port");
        let member = host_port(&listening.local_addr().expect("bound").to_string());
        let key = || PublicKey::of(&new_key().expect("a key"));
        let keys = JoiningKeys { broker: key(), client: key() };
        let asking =
            MemberClient { members: &test_members(true, 's'), keys: &keys, names: &[], sockets: &sockets };
        tokio::join!(asking.query_member(&member, &[7; 16]), serve(&listening, &server)).0
    }

    #[tokio::test]
    async fn a_waiting_member_answers_only_those_with_its_secret() {
        let ask_member = async |secret| {
            query_test_server(async |listening, server| {
                respond_empty(listening.accept().await.expect("open"), server, &test_members(false, secret))
                    .await;
            })
            .await
        };
        assert_eq!(ask_member('s').await, empty_response("b:1", "a:1"));
        let refused = ask_member('t').await;
        assert_matches!(&refused, MemberResponse::Failed(why) if why.contains("joining broker's secret differs"));
    }

    /// Clients connected to a broker that had lost its disk. Their connections still held the port when it started, so it exited.
    #[tokio::test]
    async fn no_connection_of_a_waiting_member_keeps_its_port() {
        let address = quire_test_support::reserve_address().expect("a port");
        let server =
            WaitingServer::start(address, &Sockets::default(), test_members(false, 's')).expect("a port");
        let endpoint = server.endpoint.clone();
        // This task holds the socket, as the driver of a connection does.
        server.runtime.handle().spawn(async move {
            let _held = endpoint;
            std::future::pending::<()>().await;
        });
        timeout(Duration::from_secs(60), server.stop()).await.expect("it stops");
        // Another test's child process holds the socket between its fork and its exec.
        quire_test_support::eventually(async || Ok(std::net::UdpSocket::bind(address)?))
            .await
            .expect("the socket is closed");
    }

    #[tokio::test]
    async fn response_that_echoes_the_clients_proof_is_rejected() {
        let reply = query_test_server(async |listening, _| {
            let connection = listening.accept().await.expect("open").await.expect("connected");
            let (mut send, mut recv) = connection.accept_bi().await.expect("a stream");
            let request = JoinRequest::decode(&read_frame(&mut recv).await.expect("sent")[..]);
            let result = Some(join_response::Result::Empty(Empty::default()));
            let response = JoinResponse { result, proof: request.expect("a request").proof };
            send.write_all(&encode_frame(&response)).await.expect("sent");
            connection.closed().await;
        })
        .await;
        assert_matches!(&reply, MemberResponse::Failed(why) if why.contains("does not prove"));
    }
}
