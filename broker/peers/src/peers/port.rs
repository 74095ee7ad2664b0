//! The peer port of a broker without a configured peer address: a loopback port that is kept across restarts.
//!
//! Other brokers connect to the last known address, so the port is stored in the data directory. The file is
//! deleted once an operator configures an address; from then on the configuration and its default apply.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;

use quire_node::config::NetworkConfig;
use quire_storage::disk::Disk;
use quire_storage::small_file::{self, Format, LoadError};

const PEER_PORT_FILE: &str = "peer-port";
const PORT_LEN: usize = 2;
const FILE_FORMAT: Format = Format { magic: *b"QPRT", version: 1, body_len_max: PORT_LEN };
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The file that stores the UDP port on which other brokers reach this broker.
#[derive(Debug, Clone)]
pub struct PeerPort {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
}

impl PeerPort {
    /// Returns the address on which to listen for other brokers; blocks on file I/O for the stored port.
    pub fn address(&self, network: &NetworkConfig) -> io::Result<SocketAddr> {
        if network.has_explicit_peer_listen() {
            small_file::remove(&*self.disk, &self.dir, PEER_PORT_FILE)?;
            return Ok(network.peer_listen);
        }
        match self.load()? {
            Some(port) => Ok(SocketAddr::new(LOOPBACK, port)),
            None if network.peer_listen == SocketAddr::new(LOOPBACK, 0) => self.pick_free(),
            None => Ok(network.peer_listen),
        }
    }

    /// Picks a free port, and stores it for later starts. Blocking.
    pub fn pick_free(&self) -> io::Result<SocketAddr> {
        let free = UdpSocket::bind(SocketAddr::new(LOOPBACK, 0))?.local_addr()?;
        small_file::replace(&*self.disk, &self.dir, PEER_PORT_FILE, FILE_FORMAT, &free.port().to_le_bytes())?;
        Ok(free)
    }

    /// Loads the stored port, or picks a new one if the file is damaged. Blocking.
    pub fn load(&self) -> io::Result<Option<u16>> {
        match small_file::load(&*self.disk, &self.dir, PEER_PORT_FILE, FILE_FORMAT) {
            Ok(body) => match <[u8; PORT_LEN]>::try_from(&body[..]) {
                Ok(port) => Ok(Some(u16::from_le_bytes(port))),
                Err(_) => self.pick_free().map(|address| Some(address.port())),
            },
            Err(LoadError::Missing) => Ok(None),
            Err(LoadError::Io(error)) => Err(error),
            Err(LoadError::Damaged(_) | LoadError::Version { .. }) => {
                self.pick_free().map(|address| Some(address.port()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_node::config::Config;
    use quire_storage::disk::SimDisk;

    use super::*;

    #[test]
    fn stored_port_is_kept_until_an_address_is_configured() {
        let kept = PeerPort { disk: Arc::new(SimDisk::new(1)), dir: "/".into() };
        let mut network = Config::new("data").network;
        let default = network.peer_listen;
        assert_eq!(kept.address(&network).expect("readable"), default, "it was founded on purpose");
        let drawn = kept.pick_free().expect("a free port");
        assert!(drawn.ip().is_loopback() && drawn.port() != 0);
        assert_eq!(kept.address(&network).expect("readable"), drawn);
        network.peer_listen = SocketAddr::new(LOOPBACK, 0);
        assert_eq!(kept.address(&network).expect("readable"), drawn, "any port will do");
        network.peer_listen = SocketAddr::from(([10, 0, 0, 1], 9441));
        assert_eq!(kept.address(&network).expect("readable"), network.peer_listen);
        network.peer_listen = default;
        assert_eq!(kept.address(&network).expect("readable"), default, "others may know it by that by now");
    }
}
