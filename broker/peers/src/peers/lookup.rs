//! The socket addresses at which a broker is tried.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use quire_base::tasks::join_all;
use quire_node::config::HostPort;
use quire_protocol::{BrokerId, limits};

use super::{Peers, PeersInner};

impl Peers {
    /// Waits for the lookups of these brokers' names, so that a short timeout that starts afterwards does not include them.
    pub async fn wait_for_lookups(&self, brokers: impl Iterator<Item = BrokerId>) {
        let names = Vec::from_iter(brokers.filter_map(|broker| self.shared.address_of(broker)));
        join_all(names.iter().map(|name| self.shared.resolve_reachable(name))).await;
    }

    /// Returns the host name of the broker's peer address if it cannot be resolved.
    pub fn find_unresolved_name(&self, broker: BrokerId) -> Option<String> {
        let name = self.shared.address_of(broker)?;
        self.shared.resolver.is_unresolved(&name.host).then_some(name.host)
    }
}

impl PeersInner {
    /// The addresses of `name` that this broker's sockets can reach; at least one.
    pub(super) async fn resolve_reachable(&self, name: &HostPort) -> Result<Vec<SocketAddr>, String> {
        let own = self.address.ip();
        let found = self.resolver.resolve(&name.host, name.port).await;
        let mut reachable = found.map_err(|error| format!("cannot resolve {name}: {error}"))?;
        reachable.retain(|address| can_reach(own, address.ip()));
        reachable.truncate(limits::PEER_ADDRESSES_MAX);
        if reachable.is_empty() {
            return Err(format!(
                "{name} has no address that {own} can reach; listen on [::] for both IPv4 and IPv6"
            ));
        }
        Ok(reachable)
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
