//! Loopback ports for a broker whose address must be known before it starts, and must outlast its restarts.
//!
//! A port that the system picked is not safe for that: while no broker has it, the system can give it to any other socket. No
//! socket can hold it meanwhile, because the broker could then not bind it. So these ports lie below the ranges from which Linux
//! and macOS pick, and processes exclude each other by a lock: an odd port belongs to the process that has bound the UDP port
//! just below it. The system releases that lock when the process ends.
//!
//! `tests/libraries/harness/processes.py` takes the same locks.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

const FIRST_LOCK_PORT: u16 = 20_000;
/// The ports end below 30,000, where Kubernetes' node ports start.
const PORT_COUNT: u16 = 5_000;

/// A port for both UDP and TCP. Neither the system nor another reservation takes it until this value is dropped.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _lock: UdpSocket,
}

impl ReservedPort {
    /// Reserves a port of this loopback address.
    ///
    /// # Errors
    /// If all ports are in use, or no socket can be bound.
    pub fn on(host: Ipv4Addr) -> io::Result<ReservedPort> {
        // A random start keeps the clients of a stopped cluster away from the next one.
        let first = (RandomState::new().hash_one(()) % u64::from(PORT_COUNT)) as u16;
        ReservedPort::search(host, first)
    }

    /// Returns the reserved address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    fn search(host: Ipv4Addr, first: u16) -> io::Result<ReservedPort> {
        for index in (first..PORT_COUNT).chain(0..first) {
            match ReservedPort::lock(host, FIRST_LOCK_PORT + 2 * index) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    fn lock(host: Ipv4Addr, lock_port: u16) -> io::Result<ReservedPort> {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, lock_port))?;
        let address = SocketAddr::from((host, lock_port + 1));
        // Another program may be configured with this port.
        UdpSocket::bind(address)?;
        TcpListener::bind(address)?;
        Ok(ReservedPort { address, _lock: lock })
    }
}

/// Reserves a port of 127.0.0.1 until the process ends.
///
/// # Errors
/// As [`ReservedPort::on`].
pub fn reserve_address() -> io::Result<SocketAddr> {
    let port = ReservedPort::on(Ipv4Addr::LOCALHOST)?;
    Ok(Box::leak(Box::new(port)).address())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search_from(port: SocketAddr) -> io::Result<ReservedPort> {
        ReservedPort::search(Ipv4Addr::LOCALHOST, (port.port() - FIRST_LOCK_PORT) / 2)
    }

    #[test]
    fn port_stays_reserved_while_no_socket_has_it() -> io::Result<()> {
        let address = reserve_address()?;
        assert!(address.port() < 32_768, "the system picks from the ports above");
        assert_ne!(search_from(address)?.address(), address);
        Ok(())
    }

    #[test]
    fn port_of_another_program_is_skipped() -> io::Result<()> {
        let (udp, tcp) = (ReservedPort::on(Ipv4Addr::LOCALHOST)?, ReservedPort::on(Ipv4Addr::LOCALHOST)?);
        let addresses = [udp.address(), tcp.address()];
        let _programs = (UdpSocket::bind(addresses[0]), TcpListener::bind(addresses[1]));
        drop((udp, tcp));
        for address in addresses {
            assert_ne!(search_from(address)?.address(), address);
        }
        Ok(())
    }
}
