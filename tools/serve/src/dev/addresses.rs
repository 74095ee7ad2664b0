//! Where the brokers of `quire dev` listen, and which addresses they advertise to Kafka's clients.
//!
//! With `--expose` the clients come from two sides. The host reaches a published port at its own loopback address, and other
//! containers reach the container's address. A listener advertises one address, so each side has a listener.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use quire_broker::{Broker, Builder};
use quire_client::DEFAULT_PORT;
use quire_command::failure::Failure;
use quire_command::output;
use quire_node::config::HostPort;

use super::DevArgs;
use crate::embedded::{ADMIN_PORT, connect_address};

pub(super) const KAFKA_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9092);
const NETWORK_KAFKA_PORT: u16 = 19092;
/// The default ports for other brokers and for Kafka's clients.
const RESERVED_PORTS: &[u16] = &[9441, KAFKA_ADDRESS.port()];
const PORTS_TRIED: u16 = 100;
const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Addresses {
    listen: SocketAddr,
    admin: SocketAddr,
    kafka: Option<SocketAddr>,
    /// Whether the broker starts without `kafka` if another program has that address.
    is_kafka_optional: bool,
    /// The address that clients of `kafka` are sent to, if it differs from `kafka`.
    pub(super) advertised: Option<HostPort>,
    /// The listener for Kafka's clients in other containers.
    pub(super) network_kafka: Option<SocketAddr>,
}

impl Addresses {
    /// The addresses of the first broker. `advertised` is the user's choice.
    ///
    /// # Errors
    /// If other machines would reach Kafka's listener without `--expose`, or no port is free.
    pub(super) fn for_first_broker(
        args: &DevArgs,
        advertised: Option<HostPort>,
    ) -> Result<Addresses, Failure> {
        if let Some(address) = args.kafka.filter(|address| !address.ip().is_loopback() && !args.expose) {
            return Err(Failure::usage(format!(
                "other machines can connect to {address}, and everybody who does is an administrator"
            ))
            .hint("use --kafka 127.0.0.1:PORT, or accept that with --expose"));
        }
        let ip = IpAddr::V4(if args.expose { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST });
        let is_kafka_optional = args.kafka.is_none() && !args.expose && advertised.is_none();
        let kafka = args.kafka.or((!args.no_kafka).then_some(SocketAddr::new(ip, KAFKA_ADDRESS.port())));
        let kafka = kafka.filter(|kafka| !is_kafka_optional || is_free_tcp(*kafka).is_ok());
        let published = kafka.filter(|kafka| kafka.ip().is_unspecified() && kafka.port() != 0);
        let network = published.filter(|kafka| kafka.port() != NETWORK_KAFKA_PORT);
        Ok(Addresses {
            listen: args.listen.map_or_else(|| next_free_port(ip, DEFAULT_PORT, is_free_native), Ok)?,
            admin: args.admin.map_or_else(|| next_free_port(ip, ADMIN_PORT, is_free_tcp), Ok)?,
            kafka,
            is_kafka_optional,
            advertised: advertised.or(published.map(host_port)),
            network_kafka: network
                .map(|at| next_free_port(at.ip(), NETWORK_KAFKA_PORT, is_free_tcp))
                .transpose()?,
        })
    }

    /// Returns these addresses, followed by the next free ports for `count` more brokers.
    pub(super) fn with_next_ports(self, count: usize) -> Result<Vec<Addresses>, Failure> {
        let mut taken = RESERVED_PORTS.to_vec();
        let own = [Some(self.listen), Some(self.admin), self.kafka, self.network_kafka];
        taken.extend(own.iter().flatten().map(SocketAddr::port));
        let mut all = vec![self.clone()];
        for _ in 0..count {
            let listen = reserve_next_port(self.listen, &mut taken, is_free_native)?;
            let mut next_tcp = |first| reserve_next_port(first, &mut taken, is_free_tcp);
            let admin = next_tcp(self.admin)?;
            let kafka = self.kafka.map(&mut next_tcp).transpose()?;
            all.push(Addresses {
                listen,
                admin,
                kafka,
                is_kafka_optional: false,
                advertised: self.advertised_for(kafka)?,
                network_kafka: self.network_kafka.map(next_tcp).transpose()?,
            });
        }
        Ok(all)
    }

    /// Returns these addresses with the ports that `broker` has bound, which differ where port 0 was given.
    pub(super) fn as_bound_by(&self, broker: &Broker) -> Addresses {
        Addresses {
            listen: broker.address(),
            admin: broker.admin_address().unwrap_or(self.admin),
            kafka: broker.kafka_address(),
            ..self.clone()
        }
    }

    pub(super) fn apply(&self, builder: Builder, is_cluster: bool) -> Builder {
        let builder = builder.listen(self.listen).admin(Some(self.admin));
        let builder = match self.kafka {
            Some(address) if self.is_kafka_optional => builder.kafka_if_free(address),
            Some(address) => builder.kafka_listener("kafka", address, self.advertised.clone()),
            None => builder,
        };
        let Some(address) = self.network_kafka else { return builder };
        // A standalone broker advertises the address that a client connected to, which needs no name service.
        let named = is_cluster.then(|| HostPort { host: host_name(), port: address.port() });
        builder.kafka_listener("network", address, named)
    }

    /// Shifts the first broker's advertised port by the distance between the two brokers' listener ports.
    fn advertised_for(&self, kafka: Option<SocketAddr>) -> Result<Option<HostPort>, Failure> {
        let (Some(first), Some(own), Some(advertised)) = (self.kafka, kafka, &self.advertised) else {
            return Ok(None);
        };
        let port = advertised.port.checked_add(own.port() - first.port()).filter(|_| own != first);
        let port = port.ok_or_else(|| {
            Failure::usage(format!("the other brokers have no port to advertise after {advertised}"))
                .hint("give --kafka a port other than 0, and advertise one below 65000")
        })?;
        Ok(Some(HostPort { host: advertised.host.clone(), port }))
    }
}

/// The address that the flags advertise to Kafka's clients. Waits for the file, if one is named: Testcontainers learns a mapped port
/// only after the container has started.
///
/// # Errors
/// If the file cannot be read, or holds no address.
pub(super) async fn advertised_address(args: &DevArgs) -> Result<Option<HostPort>, Failure> {
    let Some(file) = &args.kafka_advertise_file else { return Ok(args.kafka_advertise.clone()) };
    let mut address = read_address(file)?;
    if address.is_none() {
        output::note(&format!("waiting for HOST:PORT in {}", file.display()));
    }
    while address.is_none() {
        tokio::time::sleep(FILE_CHECK_INTERVAL).await;
        address = read_address(file)?;
    }
    Ok(address)
}

/// Returns the address at which local clients reach a listener.
pub(super) fn host_port(address: SocketAddr) -> HostPort {
    let address = connect_address(address);
    HostPort { host: address.ip().to_string(), port: address.port() }
}

/// Returns the host name, which other containers on the same network can resolve.
pub(super) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn is_free_udp(address: SocketAddr) -> io::Result<()> {
    UdpSocket::bind(address).map(drop)
}

/// The native listener needs its port for both protocols.
fn is_free_native(address: SocketAddr) -> io::Result<()> {
    is_free_udp(address).and_then(|()| is_free_tcp(address))
}

fn is_free_tcp(address: SocketAddr) -> io::Result<()> {
    TcpListener::bind(address).map(drop)
}

/// Reads an address from a file; `None` while the file is missing or empty.
fn read_address(file: &Path) -> Result<Option<HostPort>, Failure> {
    match quire_base::whole_file::read_text(file, quire_protocol::limits::CONFIG_FILE_BYTES_MAX) {
        Ok(text) if text.trim().is_empty() => Ok(None),
        Ok(text) => {
            let address = text.trim().parse::<HostPort>();
            address.map(Some).map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::file(file, &error)),
    }
}

/// The first free port from `first` on. If another program takes it before the broker does, the start fails.
fn next_free_port(
    ip: IpAddr,
    first: u16,
    is_free: fn(SocketAddr) -> io::Result<()>,
) -> Result<SocketAddr, Failure> {
    let ports = (first..first.saturating_add(PORTS_TRIED)).filter(|port| !RESERVED_PORTS.contains(port));
    let mut addresses = ports.map(|port| SocketAddr::new(ip, port));
    addresses.find(|address| is_free(*address).is_ok()).ok_or_else(|| {
        Failure::failed(format!("no free port from {first} on"))
            .hint("choose one with --listen or --admin ADDRESS:PORT")
    })
}

/// The first free port after that of `first` that is not in `taken`, to which it is added. Port 0 stays 0.
fn reserve_next_port(
    first: SocketAddr,
    taken: &mut Vec<u16>,
    is_free: fn(SocketAddr) -> io::Result<()>,
) -> Result<SocketAddr, Failure> {
    if first.port() == 0 {
        return Ok(first);
    }
    let ports =
        (first.port()..=first.port().saturating_add(PORTS_TRIED)).filter(|port| !taken.contains(port));
    let free = ports.map(|port| SocketAddr::new(first.ip(), port)).find(|next| is_free(*next).is_ok());
    let free = free.ok_or_else(|| {
        Failure::failed(format!("no free port after {first} for the next broker"))
            .hint("choose another address with --listen, --admin or --kafka; port 0 takes any free ports")
    })?;
    taken.push(free.port());
    Ok(free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn further_brokers_take_the_next_ports_that_are_free_and_not_taken() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let is_free = |address: SocketAddr| match address.port() {
            9443 => Err(io::ErrorKind::AddrInUse.into()),
            _ => Ok(()),
        };
        let mut taken = vec![9440, 9441, u16::MAX];
        assert_eq!(reserve_next_port(at(9440), &mut taken, is_free), Ok(at(9442)));
        assert_eq!(reserve_next_port(at(9440), &mut taken, is_free), Ok(at(9444)));
        assert_eq!(reserve_next_port(at(0), &mut taken, is_free), Ok(at(0)));
        assert!(reserve_next_port(at(u16::MAX), &mut taken, is_free).is_err());
    }

    #[test]
    fn port_used_by_either_protocol_is_skipped() {
        let udp = UdpSocket::bind("127.0.0.1:0").expect("a free port");
        let tcp = TcpListener::bind("127.0.0.1:0").expect("a free port");
        for address in [udp.local_addr(), tcp.local_addr()] {
            let port = address.expect("it is bound").port();
            let next = next_free_port(KAFKA_ADDRESS.ip(), port, is_free_native);
            assert!(next.expect("one of a hundred is free").port() > port);
        }
    }

    #[test]
    fn reserved_ports_are_skipped() {
        let free = |_| Ok(());
        assert_eq!(next_free_port(KAFKA_ADDRESS.ip(), 9441, free).map(|address| address.port()), Ok(9442));
        assert!(next_free_port(KAFKA_ADDRESS.ip(), 9440, |_| Err(io::ErrorKind::AddrInUse.into())).is_err());
    }

    #[test]
    fn further_brokers_advertise_the_following_ports() {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let next = |first, advertised: &str, own| {
            let kafka = Some(at(first));
            let advertised = advertised.parse().ok();
            let listen = at(0);
            let admin = at(0);
            let first =
                Addresses { listen, admin, kafka, is_kafka_optional: false, advertised, network_kafka: None };
            first.advertised_for(Some(at(own))).ok().flatten().map(|address| address.to_string())
        };
        assert_eq!(next(9092, "log.example:29092", 9094).as_deref(), Some("log.example:29094"));
        assert_eq!(next(9092, "log.example:65535", 9093), None);
        assert_eq!(next(0, "log.example:29092", 0), None);
    }
}
