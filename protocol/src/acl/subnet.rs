//! The client addresses that the host of an entry stands for.

use core::net::IpAddr;

/// The addresses of one family that begin with the same bits. A subnet sorts directly before those inside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet {
    is_v6: bool,
    /// Left-aligned; zero behind the first `length` bits.
    bits: u128,
    length: u32,
}

impl Subnet {
    /// Reads an address, or a subnet in CIDR notation. Ignores the zone that Java appends to a link-local address.
    pub fn parse(host: &str) -> Option<Subnet> {
        let Some((address, length)) = host.split_once('/') else {
            let address = host.split_once('%').filter(|(it, _)| it.contains(':')).map_or(host, |(it, _)| it);
            return address.parse::<IpAddr>().ok().map(Subnet::from);
        };
        // An IPv4-mapped address is rejected, because its prefix length could count the bits of either family.
        let address = Subnet::from(address.parse::<IpAddr>().ok().filter(|it| *it == it.to_canonical())?);
        length.parse().ok().filter(|length| *length <= address.length).map(|length| address.truncated(length))
    }

    /// Returns the smallest subnet that contains both, if they are of one family.
    pub fn enclosing(self, other: Subnet) -> Option<Subnet> {
        let length = (self.bits ^ other.bits).leading_zeros().min(self.length).min(other.length);
        (self.is_v6 == other.is_v6).then(|| self.truncated(length))
    }

    /// Returns the subnet of twice the size.
    pub fn parent(self) -> Option<Subnet> {
        self.length.checked_sub(1).map(|length| self.truncated(length))
    }

    fn truncated(self, length: u32) -> Subnet {
        Subnet { bits: self.bits & !u128::MAX.checked_shr(length).unwrap_or(0), length, ..self }
    }
}

/// An IPv4 client of an IPv6 socket has its IPv4 address.
impl From<IpAddr> for Subnet {
    fn from(address: IpAddr) -> Subnet {
        match address.to_canonical() {
            IpAddr::V4(address) => {
                Subnet { is_v6: false, bits: u128::from(address.to_bits()) << 96, length: 32 }
            }
            IpAddr::V6(address) => Subnet { is_v6: true, bits: address.to_bits(), length: 128 },
        }
    }
}
