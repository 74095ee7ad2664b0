//! Tests of joining over loopback: the admission, and each error message.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quire_node::config::HostPort;
use quire_node::net::endpoint;
use quire_node::net::reset::ResetKey;
use quire_node::tls::authority::{Authority, PublicKey, new_key};
use quire_node::tls::certificates::Identity;
use quire_node::tls::clients;
use quire_node::tls::clients::BrokerCertificate;
use quire_node::tls::peers::broker_subject;
use quire_node::tls::seal;
use quire_node::tls::seal::SealKey;
use quire_node::tls::signer::SignError;
use quire_node::tls::token::{Fingerprint, JoinToken};
use quire_node::tls::trust::Trust;
use quire_peers::certificates::SignedCert;
use quire_protocol::rpc::join::{Admission, Seed};
use quire_protocol::{BrokerId, ErrorCode, limits};

use super::admit::{JoinHandler, JoinServer, JoinStore, RedeemError};
use super::client::{JoinError, JoinOptions, join_with_token};

const CLUSTER_ID: &str = "c1";

#[derive(Debug)]
struct MemoryJoinStore {
    sealed: Arc<[u8]>,
    redeemed: Mutex<BTreeMap<[u8; 32], Option<RedeemedToken>>>,
}

/// The redeemer and its broker id.
type RedeemedToken = ([u8; 32], u32);

impl JoinStore for MemoryJoinStore {
    fn authority(&self) -> Option<Arc<[u8]>> {
        Some(Arc::clone(&self.sealed))
    }

    fn redeem_token(
        &self,
        hash: [u8; 32],
        redeemer: [u8; 32],
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>> {
        let mut redeemed = self.redeemed.lock().expect("the lock is not poisoned");
        let next = 2 + redeemed.values().flatten().count() as u32;
        let reply = match redeemed.get_mut(&hash) {
            None => Err(RedeemError::Unknown),
            Some(Some((by, id))) if *by == redeemer => Ok(BrokerId(*id)),
            Some(Some(_)) => Err(RedeemError::Used),
            Some(free) => {
                *free = Some((redeemer, next));
                Ok(BrokerId(next))
            }
        };
        std::future::ready(reply).boxed()
    }

    fn enroll_member(
        &self,
        _: [u8; 32],
        _: [u8; 32],
        _: HostPort,
    ) -> BoxFuture<'static, Result<BrokerId, RedeemError>> {
        unreachable!("this cluster has no members' secret")
    }

    fn seeds(&self) -> Vec<Seed> {
        vec![Seed { broker_id: 1, host: "10.0.0.1".to_owned(), port: 9441 }]
    }
}

struct NoSecret;

impl JoinHandler for NoSecret {
    fn record_join(&self, _: Option<[u8; 32]>, _: Result<BrokerId, ErrorCode>) {}

    fn record_refused_administrator(&self, _: ErrorCode) {}

    async fn sign_administrator(&self, _: PublicKey) -> Result<SignedCert, SignError> {
        unreachable!("this cluster has no members' secret")
    }
}

struct Cluster {
    store: Arc<MemoryJoinStore>,
    fingerprint: Fingerprint,
    at: HostPort,
    _endpoint: quinn::Endpoint,
}

impl Cluster {
    /// Starts a broker whose certificate authority is encrypted with `sealed_under`. It holds the key `held`.
    fn start(sealed_under: &SealKey, held: SealKey) -> Cluster {
        let authority = Authority::create().expect("made");
        let sealed = seal::seal(&authority, sealed_under, CLUSTER_ID).into();
        let store = Arc::new(MemoryJoinStore { sealed, redeemed: Mutex::default() });
        let key = new_key().expect("a key");
        let certificate_pem = authority.sign(&broker_subject(BrokerId(1), &[]), &key).expect("signed");
        let identity = Identity { certificate_pem, key_pem: key.serialize_pem() };
        let shown = BrokerCertificate::new(&identity, &authority.pem).expect("usable");
        let tls =
            clients::server_configs(Arc::new(Trust::new(&authority.pem).expect("usable")), Arc::new(shown))
                .expect("usable")
                .quic;
        let listen = "127.0.0.1:0".parse().expect("an address");
        let (endpoint, socket) = endpoint::open(
            listen,
            endpoint::server_config(tls),
            ResetKey([7; ResetKey::LEN]),
            &Default::default(),
        )
        .expect("a port");
        let fingerprint = Fingerprint::of_pem(&authority.pem).expect("a certificate");
        let gate = JoinServer::new(CLUSTER_ID.to_owned(), Some(held), None, Arc::clone(&store) as _);
        let gate = Arc::new(gate);
        tokio::spawn({
            let endpoint = endpoint.clone();
            async move {
                let _socket = socket;
                while let Some(incoming) = endpoint.accept().await {
                    let gate = Arc::clone(&gate);
                    tokio::spawn(async move {
                        let Ok(connection) = incoming.await else { return };
                        assert!(clients::is_joining(&connection), "no other broker returns");
                        gate.serve(connection, &NoSecret).await;
                    });
                }
            }
        });
        let address = endpoint.local_addr().expect("bound");
        let at = HostPort { host: address.ip().to_string(), port: address.port() };
        Cluster { store, fingerprint, at, _endpoint: endpoint }
    }

    fn start_default() -> Cluster {
        Cluster::start(&SealKey::Held([1; 32]), SealKey::Held([1; 32]))
    }

    fn issue_token(&self) -> JoinToken {
        let token = JoinToken::generate(self.fingerprint);
        self.store.redeemed.lock().expect("the lock is not poisoned").insert(token.hash(), None);
        token
    }

    fn join_options(&self, token: &JoinToken, keys: &(PublicKey, PublicKey)) -> JoinOptions {
        JoinOptions {
            at: self.at.clone(),
            token: token.clone(),
            broker_key: keys.0.clone(),
            client_key: keys.1.clone(),
            names: vec!["localhost".to_owned()],
            is_controller: true,
            sockets: Default::default(),
        }
    }

    /// Returns options with a new token and new keys.
    fn fresh_options(&self) -> JoinOptions {
        self.join_options(&self.issue_token(), &new_public_keys())
    }
}

fn new_public_keys() -> (PublicKey, PublicKey) {
    let key = || PublicKey::of(&new_key().expect("a key"));
    (key(), key())
}

fn expect_refusal(outcome: Result<Admission, JoinError>) -> (ErrorCode, String) {
    match outcome {
        Err(JoinError::Refused { code, message }) => (code, message),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn join_returns_a_complete_admission_and_is_idempotent() {
    let cluster = Cluster::start_default();
    let (token, keys) = (cluster.issue_token(), new_public_keys());
    let first = join_with_token(cluster.join_options(&token, &keys)).await.expect("let in");
    assert_eq!((first.broker_id, first.cluster_id.as_str()), (2, CLUSTER_ID));
    assert_eq!(first.seal_key, [1; 32], "a controller can sign");
    assert_eq!(first.seeds.len(), 1);
    let again =
        join_with_token(cluster.join_options(&token, &keys)).await.expect("the answer may have been lost");
    assert_eq!((again.broker_id, again.seeds), (2, first.seeds));
    let no_controller = JoinOptions { is_controller: false, ..cluster.join_options(&token, &keys) };
    assert!(join_with_token(no_controller).await.expect("let in").seal_key.is_empty());
    let other = join_with_token(cluster.fresh_options()).await.expect("let in");
    assert_eq!(other.broker_id, 3);
}

#[tokio::test]
async fn a_used_or_unknown_token_says_what_to_do() {
    let cluster = Cluster::start_default();
    let token = cluster.issue_token();
    join_with_token(cluster.join_options(&token, &new_public_keys())).await.expect("let in");
    let (code, message) =
        expect_refusal(join_with_token(cluster.join_options(&token, &new_public_keys())).await);
    assert_eq!(code, ErrorCode::NotAuthorized);
    assert!(
        message.contains("used by another broker; make a new one with 'quire cluster token'"),
        "{message}"
    );
    let guessed = JoinToken::generate(cluster.fingerprint);
    let (_, message) =
        expect_refusal(join_with_token(cluster.join_options(&guessed, &new_public_keys())).await);
    assert!(message.contains("knows no such token"), "{message}");
}

#[tokio::test]
async fn token_is_not_sent_to_another_cluster() {
    let (ours, theirs) = (Cluster::start_default(), Cluster::start_default());
    let token = theirs.issue_token();
    let error =
        join_with_token(ours.join_options(&token, &new_public_keys())).await.expect_err("another cluster");
    let expected = JoinError::OtherCluster {
        at: ours.at.to_string(),
        found: ours.fingerprint,
        expected: theirs.fingerprint,
    };
    assert_eq!(error, expected);
    assert!(error.to_string().contains("make a token there with 'quire cluster token'"));
}

#[tokio::test]
async fn broker_that_cannot_sign_does_not_use_up_the_token() {
    let cluster = Cluster::start(&SealKey::Passphrase("p".to_owned()), SealKey::Held([1; 32]));
    let token = cluster.issue_token();
    let (code, message) =
        expect_refusal(join_with_token(cluster.join_options(&token, &new_public_keys())).await);
    assert_eq!(code, ErrorCode::Unavailable);
    assert!(message.contains("QUIRE_CA_PASSPHRASE"), "{message}");
    let redeemed = cluster.store.redeemed.lock().expect("the lock is not poisoned");
    assert_eq!(redeemed.get(&token.hash()), Some(&None));
}

#[tokio::test]
async fn join_requests_are_rate_limited() {
    let cluster = Cluster::start_default();
    let guessed = JoinToken::generate(cluster.fingerprint);
    for _ in 0..limits::JOINS_AT_ONCE {
        assert_eq!(
            expect_refusal(join_with_token(cluster.join_options(&guessed, &new_public_keys())).await).0,
            ErrorCode::NotAuthorized
        );
    }
    let mut code = ErrorCode::NotAuthorized;
    while code == ErrorCode::NotAuthorized {
        code = expect_refusal(join_with_token(cluster.join_options(&guessed, &new_public_keys())).await).0;
    }
    assert_eq!(code, ErrorCode::LimitExceeded);
}

#[tokio::test]
async fn unreachable_address_and_another_cluster_give_different_errors() {
    let cluster = Cluster::start_default();
    let free = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let at = HostPort { host: "127.0.0.1".to_owned(), port: free.local_addr().expect("bound").port() };
    let error = join_with_token(JoinOptions { at, ..cluster.fresh_options() }).await.expect_err("nobody");
    assert_matches!(error, JoinError::Unreachable { .. }, "{error}");

    let alone = quire_test_support::EmbeddedCluster::start(1, |_, builder| {
        builder.first_start(quire_node::config::FirstStart::Alone)
    });
    let alone = alone.await.expect("started");
    let at = HostPort { host: "127.0.0.1".to_owned(), port: alone.brokers[0].address().port() };
    let error = join_with_token(JoinOptions { at, ..cluster.fresh_options() }).await.expect_err("another");
    assert_matches!(error, JoinError::OtherCluster { .. }, "{error}");
}
