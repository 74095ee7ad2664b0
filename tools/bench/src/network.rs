//! Describes the path between the benchmark's clients and its brokers.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::process::Command;

use quire_client::Address;
use quire_command::output;

use super::namespace;
use super::report::Network;

/// Returns whether the first of a profile's addresses belongs to this machine, whose own packets all pass through loopback.
pub async fn is_loopback(addresses: &str) -> bool {
    let Some(first) = Address::parse_list(addresses).ok().and_then(|all| all.into_iter().next()) else {
        return false;
    };
    let resolved = quire_base::names::resolve(&first.host, first.port).await;
    resolved.is_ok_and(|remotes| remotes.into_iter().any(is_local))
}

/// Returns the MTU of this network namespace's loopback, if Linux reports it.
pub fn loopback_mtu() -> Option<u32> {
    // `ip` comes first, because /sys describes the namespace that mounted it, which may be another.
    let mut ip = Command::new("ip");
    match ip.args(["link", "show", "lo"]).env("PATH", namespace::search_path()).output() {
        Ok(shown) if shown.status.success() => parse_mtu(&String::from_utf8_lossy(&shown.stdout)),
        _ => fs::read_to_string("/sys/class/net/lo/mtu").ok()?.trim().parse().ok(),
    }
}

/// Formats the transports and the path: `TCP on loopback, MTU 1,500`.
pub fn format_network(network: &Network) -> String {
    format!("{} {}", format_transports(network), format_path(network))
}

/// Formats the transports: `TCP`, or `QUIC and TCP`.
pub fn format_transports(network: &Network) -> String {
    network.transports.join(" and ").replace("tcp", "TCP").replace("quic", "QUIC")
}

/// Formats the path: `on loopback, MTU 1,500`.
pub fn format_path(network: &Network) -> String {
    match (network.is_loopback, network.mtu) {
        (false, _) => "to another machine".to_owned(),
        (true, None) => "on loopback".to_owned(),
        (true, Some(mtu)) => format!("on loopback, MTU {}", output::thousands(u64::from(mtu))),
    }
}

/// Connecting a UDP socket sends nothing. The system only selects the source address, which for a local address is that address.
fn is_local(remote: SocketAddr) -> bool {
    let source = || {
        let socket = match remote {
            SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?,
            SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?,
        };
        socket.connect(remote)?;
        socket.local_addr()
    };
    remote.ip().is_loopback() || source().is_ok_and(|source| source.ip() == remote.ip())
}

fn parse_mtu(link: &str) -> Option<u32> {
    link.split_whitespace().skip_while(|word| *word != "mtu").nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_mtu_of_a_link() {
        assert_eq!(parse_mtu("1: lo: <LOOPBACK,UP> mtu 1500 qdisc noqueue state UNKNOWN"), Some(1500));
        assert_eq!(parse_mtu("1: lo: <LOOPBACK,UP> mtu"), None);
    }

    #[test]
    fn names_transports_and_path() {
        let format = |transports: &[&str], is_loopback, mtu| {
            let transports = transports.iter().map(ToString::to_string).collect();
            format_network(&Network { transports, is_loopback, mtu })
        };
        assert_eq!(format(&["tcp"], true, Some(1500)), "TCP on loopback, MTU 1,500");
        assert_eq!(format(&["quic"], true, None), "QUIC on loopback");
        assert_eq!(format(&["quic", "tcp"], false, None), "QUIC and TCP to another machine");
    }
}
