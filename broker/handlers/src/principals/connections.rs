//! The open connections of clients, on this broker and on the others.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quire_base::tasks::join_all;
use quire_cluster::cluster::ClusterView;
use quire_engine::controller::Image;
use quire_host::metadata_log::Metadata;
use quire_peers::peers::request_kind;
use quire_protocol::BrokerId;
use quire_protocol::rpc::peer::{
    ClientConnections, ConnectionsRequest, ConnectionsResponse, request, response,
};
use quire_protocol::sync::lock;
use quire_services::audit::Protocol;

use crate::context::Context;
use crate::login::Login;

/// A revocation waits this long for a broker that has just failed.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// So many rows fit one message between brokers, even with the longest names.
const ROWS_MAX: usize = 4096;
const ISSUER_CHARS_MAX: usize = 64;

/// How a client has logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialKind {
    Profile,
    OutsideCertificate,
    Password,
    OldPassword,
    Token,
    None,
}

/// This broker's connections that have logged in.
#[derive(Default)]
pub struct ConnectionList(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    by_number: BTreeMap<u64, (Login, IpAddr, Protocol)>,
    next_number: u64,
}

/// Removes its connection from the list when it is dropped.
pub struct ListedConnection {
    list: Arc<ConnectionList>,
    number: u64,
}

/// One broker's connections that have the same principal, client address and credential.
#[derive(Debug)]
pub struct Connections {
    pub broker: BrokerId,
    pub principal: String,
    pub host: IpAddr,
    pub protocol: Protocol,
    pub credential: CredentialKind,
    /// The issuer of an outside certificate.
    pub issuer: String,
    pub count: u64,
}

/// The connections of all running brokers.
#[derive(Debug, Default)]
pub struct ClusterConnections {
    pub rows: Vec<Connections>,
    /// The running brokers that did not report all their connections.
    pub unreported: Vec<BrokerId>,
}

impl CredentialKind {
    const NAMES: [(CredentialKind, &'static str); 6] = [
        (CredentialKind::Profile, "profile"),
        (CredentialKind::OutsideCertificate, "outside certificate"),
        (CredentialKind::Password, "password"),
        (CredentialKind::OldPassword, "old password"),
        (CredentialKind::Token, "token"),
        (CredentialKind::None, "none"),
    ];

    pub fn name(self) -> &'static str {
        CredentialKind::NAMES.into_iter().find(|(kind, _)| *kind == self).expect("every kind has a name").1
    }

    fn from_name(name: &str) -> Option<CredentialKind> {
        CredentialKind::NAMES.into_iter().find(|(_, known)| *known == name).map(|(kind, _)| kind)
    }
}

impl ConnectionList {
    /// Returns an empty list, which the other brokers can ask for.
    pub fn start(cluster: &ClusterView) -> Arc<ConnectionList> {
        let list = Arc::new(ConnectionList::default());
        let state = (Arc::clone(&list), cluster.metadata.changes());
        cluster.peers.register(request_kind!(Connections), state, |(list, images), _, request| async move {
            let image = Arc::clone(&images.borrow());
            response::Body::Connections(list.report(&image, request.principal.as_deref()))
        });
        list
    }

    pub fn add(self: &Arc<Self>, login: &Login, host: IpAddr, protocol: Protocol) -> ListedConnection {
        let mut entries = lock(&self.0);
        let number = entries.next_number;
        entries.next_number += 1;
        entries.by_number.insert(number, (login.clone(), host.to_canonical(), protocol));
        ListedConnection { list: Arc::clone(self), number }
    }

    fn report(&self, image: &Image, principal: Option<&str>) -> ConnectionsResponse {
        let entries = lock(&self.0);
        let mut counts = BTreeMap::<_, u64>::new();
        for (login, host, protocol) in entries.by_number.values() {
            if principal.is_none_or(|wanted| wanted == login.principal) && login.is_valid(image) {
                let credential = (login.credential_kind(image), login.outside_issuer());
                *counts.entry((&login.principal, *host, *protocol, credential)).or_default() += 1;
            }
        }

        let is_truncated = counts.len() > ROWS_MAX;
        let rows =
            counts.into_iter().take(ROWS_MAX).map(|((principal, host, protocol, (kind, issuer)), count)| {
                ClientConnections {
                    principal: principal.clone(),
                    address: host.to_string(),
                    is_kafka: protocol == Protocol::Kafka,
                    credential: kind.name().to_owned(),
                    issuer: issuer.chars().take(ISSUER_CHARS_MAX).collect(),
                    count,
                }
            });
        ConnectionsResponse { connections: rows.collect(), is_truncated }
    }
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        lock(&self.list.0).by_number.remove(&self.number);
    }
}

impl ClusterConnections {
    /// Asks the running brokers for the connections of one principal, or of all.
    pub(super) async fn collect(context: &Context, principal: Option<&str>) -> ClusterConnections {
        let image = context.image();
        let running =
            image.brokers().filter(|broker| broker.is_active() || broker.id == context.identity.broker);
        let ask = |broker| async move {
            let request =
                request::Body::Connections(ConnectionsRequest { principal: principal.map(str::to_owned) });
            (broker, context.cluster.peers.call_for_clients(broker, request, RESPONSE_TIME_MAX).await)
        };

        let mut all = ClusterConnections::default();
        for (broker, reply) in
            join_all(Vec::from_iter(running.map(|broker| broker.id)).into_iter().map(ask)).await
        {
            let Ok(response::Body::Connections(reply)) = reply else {
                all.unreported.push(broker);
                continue;
            };
            if reply.is_truncated {
                all.unreported.push(broker);
            }
            all.rows.extend(reply.connections.into_iter().filter_map(|row| {
                Some(Connections {
                    broker,
                    host: row.address.parse().ok()?,
                    protocol: if row.is_kafka { Protocol::Kafka } else { Protocol::Native },
                    credential: CredentialKind::from_name(&row.credential)?,
                    principal: row.principal,
                    issuer: row.issuer,
                    count: row.count,
                })
            }));
        }
        all
    }
}
