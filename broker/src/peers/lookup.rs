//! The socket addresses at which a broker is tried.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use quire_protocol::limits;
use tokio::net::lookup_host;

use crate::config::HostPort;

/// The addresses of `name` that a socket bound to `own` can reach; at least one.
pub(super) async fn resolve_reachable(name: &HostPort, own: IpAddr) -> Result<Vec<SocketAddr>, String> {
    let found = lookup_host((name.host.as_str(), name.port)).await;
    let found = found.map_err(|error| format!("cannot resolve {name}: {error}"))?;
    let reachable: Vec<_> =
        found.filter(|it| can_reach(own, it.ip())).take(limits::PEER_ADDRESSES_MAX).collect();
    match reachable.is_empty() {
        true => {
            Err(format!("{name} has no address that {own} can reach; listen on [::] for both IPv4 and IPv6"))
        }
        false => Ok(reachable),
    }
}

fn can_reach(own: IpAddr, other: IpAddr) -> bool {
    own == Ipv6Addr::UNSPECIFIED || own.to_canonical().is_ipv4() == other.to_canonical().is_ipv4()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ipv6_wildcard_reaches_both_families() {
        let ip = |text: &str| text.parse().expect("an address");
        let reached = |own| ["127.0.0.1", "::1"].map(|other| can_reach(ip(own), ip(other)));
        assert_eq!(["::", "::1", "0.0.0.0"].map(reached), [[true, true], [false, true], [true, false]]);
    }
}
