//! The client addresses that the host of an entry stands for.

use core::net::IpAddr;
use std::iter::successors;

use ipnet::IpNet;

/// The addresses of one family that begin with the same bits. A subnet sorts directly before those inside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet(IpNet);

impl Subnet {
    /// Reads an address, or a subnet in CIDR notation. Ignores the zone that Java appends to a link-local address.
    ///
    /// A stored host must keep its meaning. The parser of `IpNet` would change it,
    /// because it accepts `010.0.0.0/8` and rejects `10.0.0.0/008`.
    pub fn parse(host: &str) -> Option<Subnet> {
        let Some((address, length)) = host.split_once('/') else {
            let address = host.split_once('%').filter(|(it, _)| it.contains(':')).map_or(host, |(it, _)| it);
            return address.parse::<IpAddr>().ok().map(Subnet::from);
        };
        // An IPv4-mapped address is rejected, because its prefix length could count the bits of either family.
        let address = address.parse::<IpAddr>().ok().filter(|it| *it == it.to_canonical())?;
        Some(Subnet(IpNet::new(address, length.parse().ok()?).ok()?.trunc()))
    }

    /// Returns the smallest subnet that contains both, if they are of one family.
    pub fn enclosing(self, other: Subnet) -> Option<Subnet> {
        successors(Some(self.0), IpNet::supernet).find(|subnet| subnet.contains(&other.0)).map(Subnet)
    }

    /// Returns the subnet of twice the size.
    pub fn parent(self) -> Option<Subnet> {
        self.0.supernet().map(Subnet)
    }
}

/// An IPv4 client of an IPv6 socket has its IPv4 address.
impl From<IpAddr> for Subnet {
    fn from(address: IpAddr) -> Subnet {
        Subnet(address.to_canonical().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(host: &str) -> Subnet {
        Subnet::parse(host).expect(host)
    }

    #[test]
    fn a_stored_host_keeps_its_meaning() {
        for (host, same) in [
            ("10.1.2.3/8", "10.0.0.0/008"),
            ("10.0.0.0/+8", "10.0.0.0/8"),
            ("::ffff:10.0.0.1", "10.0.0.1/32"),
            ("fe80::1%2", "fe80:0::1/128"),
        ] {
            assert_eq!(subnet(host), subnet(same));
        }
        for host in ["010.0.0.0/8", "10.0.0.0/33", "::/129", "::ffff:10.0.0.0/104", "10.0.0.1%2", "10.0.0.0/"]
        {
            assert_eq!(Subnet::parse(host), None, "{host}");
        }
    }

    #[test]
    fn a_subnet_sorts_before_those_that_it_encloses() {
        let sorted =
            ["0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/9", "10.0.0.0", "10.128.0.1", "11.0.0.0/8", "::/0"];
        assert!(sorted.map(subnet).is_sorted());
        assert_eq!(subnet("10.0.0.0").enclosing(subnet("10.128.0.1")), Some(subnet("10.0.0.0/8")));
        assert_eq!(subnet("10.0.0.0").enclosing(subnet("10.0.0.0/9")), Some(subnet("10.0.0.0/9")));
        assert_eq!(subnet("0.0.0.0/0").enclosing(subnet("::/0")), None);
        assert_eq!(
            [subnet("128.0.0.0/1").parent(), subnet("::/0").parent()],
            [Some(subnet("0.0.0.0/0")), None]
        );
    }
}
