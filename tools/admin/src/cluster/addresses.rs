//! Checks the brokers' advertised addresses from this machine, because a broker cannot see whether clients reach it.
//!
//! This machine may be outside the network of a listener. So an address counts as wrong only if those of other brokers work.
//! A Kafka listener that works on no broker gets only a note.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use quire_base::{names, tcp};
use quire_client::{Broker, BrokerId, BrokerState, ClusterReport, Finding, Severity};
use quire_command::failure::describe_io;
use quire_node::config::HostPort;
use quire_node::kafka_probe::KafkaProbe;
use tokio::net::UdpSocket;
use tokio::time::timeout;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// An advertised address of a broker that is not fenced.
#[derive(Clone, Copy)]
struct Advertised<'a> {
    broker: &'a Broker,
    /// The name of a Kafka listener; `None` for the native one.
    listener: Option<&'a str>,
    host: &'a str,
    port: u16,
    is_plaintext: bool,
}

/// Returns a finding for each address that does not lead to its broker from here, although another broker's of that listener does.
/// Also returns a note for each Kafka listener that leads to no broker.
///
/// Only brokers that have responded are checked. A client may have reached a broker at the profile's address, and not at the
/// advertised one.
pub(super) async fn find_unreachable(report: &ClusterReport) -> Vec<Finding> {
    let checked = Vec::from_iter(list_addresses(report).filter(|address| address.can_be_checked(report)));
    let results = join_all(checked.iter().map(|address| address.check(&report.status.cluster_id))).await;
    let works = |listener| {
        checked.iter().zip(&results).any(|(other, result)| other.listener == listener && result.is_ok())
    };

    let failed =
        checked.iter().zip(&results).filter_map(|(address, result)| Some((address, result.as_ref().err()?)));
    let (wrong, mut doubtful): (Vec<_>, Vec<_>) = failed.partition(|(address, _)| works(address.listener));
    // Through a forwarded port, no advertised address is expected to work.
    if !works(None) {
        doubtful.clear();
    }
    doubtful.sort_by_key(|(address, _)| address.listener);
    doubtful.dedup_by_key(|(address, _)| address.listener);

    let findings = wrong.into_iter().map(|(address, why)| {
        let Advertised { broker, listener, host, port, .. } = address;
        let clients = if listener.is_some() { "Kafka's clients" } else { "clients" };
        Finding::of_client(
            broker.id,
            "address-unreachable",
            format!("{clients} cannot reach broker {} at {host}:{port}", broker.id),
            format!("{why}, while other brokers answer; check its {}, and the firewalls", address.setting()),
        )
    });
    findings
        .chain(doubtful.into_iter().map(|(address, why)| note_unreachable_listener(address, why)))
        .collect()
}

fn note_unreachable_listener(address: &Advertised, why: &str) -> Finding {
    let Advertised { broker, listener, host, port, .. } = address;
    let mut note = Finding::of_client(
        broker.id,
        "address-unreachable",
        format!(
            "this machine reaches no broker through the Kafka listener {:?}",
            listener.unwrap_or_default()
        ),
        format!(
            "broker {} advertises {host}:{port} ({why}); unless the listener is for another network, check kafka.advertise \
             and the firewalls",
            broker.id
        ),
    );
    note.needs_action = false;
    note.severity = Severity::Info;
    note
}

/// Says why clients cannot use the broker that was started last. A rolling restart would carry that mistake to the next broker.
///
/// The faults of other brokers do not count, because a rolling restart is how they are corrected.
pub(super) async fn find_mistake_of_last_start(report: &ClusterReport) -> Option<String> {
    // A broker that does not respond reports no uptime. Through a forwarded port, most brokers do not respond.
    let native = Vec::from_iter(list_addresses(report).filter(|address| address.listener.is_none()));
    let silent =
        Vec::from_iter(native.iter().filter(|address| report.status.unasked.contains(&address.broker.id)));
    if let Some(Advertised { broker, host, port, .. }) = silent.first()
        && 2 * silent.len() <= native.len()
    {
        return Some(format!(
            "broker {} does not answer at {host}:{port}; check its network.advertise",
            broker.id
        ));
    }

    let (_, last) =
        report.details.iter().filter_map(|details| Some((details.uptime?, details.broker))).min()?;
    if let Some(why) = compare_with_others(report, last) {
        return Some(why);
    }
    let finding = find_unreachable(report)
        .await
        .into_iter()
        .find(|finding| finding.needs_action && finding.reported_by == last)?;
    Some(format!("{}: {}", finding.summary, finding.detail))
}

fn compare_with_others(report: &ClusterReport, broker: BrokerId) -> Option<String> {
    let (own, others): (Vec<_>, Vec<_>) =
        list_addresses(report).partition(|address| address.broker.id == broker);
    others.iter().find_map(|other| {
        let is_same = |own: &&Advertised| own.host.eq_ignore_ascii_case(other.host) && own.port == other.port;
        if let Some(copied) = own.iter().find(is_same) {
            return Some(format!(
                "broker {broker} has the {} of broker {}",
                copied.setting(),
                other.broker.id
            ));
        }
        let missing = other.listener.filter(|name| own.iter().all(|own| own.listener != Some(name)))?;
        Some(format!("broker {broker} lacks the Kafka listener {missing:?} of broker {}", other.broker.id))
    })
}

fn list_addresses(report: &ClusterReport) -> impl Iterator<Item = Advertised<'_>> {
    let brokers = report.status.brokers.iter().filter(|status| status.state != BrokerState::Fenced);
    brokers.map(|status| &status.broker).flat_map(|broker| {
        let kafka = report.kafka_addresses.iter().filter(|address| address.broker == broker.id);
        let kafka = kafka.map(|it| Advertised {
            broker,
            listener: Some(&it.listener),
            host: &it.host,
            port: it.port,
            is_plaintext: it.is_plaintext,
        });
        kafka.chain([Advertised {
            broker,
            listener: None,
            host: &broker.host,
            port: broker.port,
            is_plaintext: false,
        }])
    })
}

impl Advertised<'_> {
    fn setting(&self) -> &'static str {
        if self.listener.is_some() { "kafka.advertise" } else { "network.advertise" }
    }

    /// In a container, a loopback address for the host's clients leads elsewhere.
    fn can_be_checked(&self, report: &ClusterReport) -> bool {
        let is_loopback = |host: &str| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
        };
        report.details.iter().any(|details| details.broker == self.broker.id)
            && (!is_loopback(self.host) || is_loopback(&self.broker.host))
    }

    /// Without TLS and a login, clients would not notice that they write to another cluster. Other listeners would log a failed attempt.
    async fn check(&self, cluster_id: &str) -> Result<(), String> {
        self.connect().await?;
        if !self.is_plaintext {
            return Ok(());
        }
        let address = HostPort { host: self.host.to_owned(), port: self.port };
        match timeout(CONNECT_TIME_MAX, KafkaProbe::default().look(&address)).await {
            Ok(Ok(view)) if view.cluster != cluster_id => {
                Err("the address belongs to another cluster".to_owned())
            }
            // A rolling restart may be adding TLS to the listener.
            _ => Ok(()),
        }
    }

    async fn connect(&self) -> Result<(), String> {
        // The lookup has its own time limit.
        let resolved = names::resolve(self.host, self.port).await.map_err(|error| describe_io(&error))?;
        let tcp = async {
            match timeout(CONNECT_TIME_MAX, tcp::connect(self.host, self.port)).await {
                Ok(connected) => connected.map(drop).map_err(|error| describe_io(&error)),
                Err(_) => Err("the address does not answer".to_owned()),
            }
        };
        if self.listener.is_some() {
            return tcp.await;
        }

        // Native clients need only one of the two transports.
        let quic = timeout(CONNECT_TIME_MAX, probe_quic(&resolved));
        tokio::pin!(tcp, quic);
        tokio::select! {
            connected = &mut tcp => if connected.is_ok() || matches!(quic.await, Ok(Ok(()))) { Ok(()) } else { connected },
            answered = &mut quic => if matches!(answered, Ok(Ok(()))) { Ok(()) } else { tcp.await },
        }
    }
}

/// Returns when a QUIC server has answered a packet of a reserved version, which needs no login (RFC 9000, section 6).
async fn probe_quic(addresses: &[SocketAddr]) -> io::Result<()> {
    let target = addresses.first().ok_or(io::ErrorKind::NotFound)?;
    let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(target).await?;

    // A long header, the version, and the length of the connection id. Servers ignore a shorter datagram.
    let mut packet = [0; 1200];
    packet[..6].copy_from_slice(&[0xc0, 0x5a, 0x5a, 0x5a, 0x5a, 8]);
    socket.send(&packet).await?;
    socket.recv(&mut packet).await.map(drop)
}
