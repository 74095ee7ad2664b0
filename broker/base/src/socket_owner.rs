//! Finds the account at the other end of a TCP connection within this machine, on Linux.
//!
//! TCP has no `SO_PEERCRED`, so this looks up the client's socket with sock_diag(7), as `ss` does.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::net::{IpAddr, SocketAddr};

use bytes::{Buf, BufMut};
use socket2::{Domain, Protocol, Socket, Type};

const AF_NETLINK: i32 = 16;
const NETLINK_SOCK_DIAG: i32 = 4;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
/// The size of `nlmsghdr` (bytes).
const HEADER_LEN: usize = 16;
/// The size of `inet_diag_req_v2` (bytes).
const REQUEST_LEN: usize = 56;
/// The size of `inet_diag_msg`, which ends with the user id and the inode (bytes).
const RESPONSE_LEN: usize = 72;
const TCP_LISTEN: u8 = 10;

/// The two ends of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Connection {
    /// The end whose owner is looked up.
    pub client: SocketAddr,
    /// The end that has accepted the connection.
    pub server: SocketAddr,
}

struct ClientSocket {
    user_id: u32,
    inode: u64,
}

impl Connection {
    /// Returns the id of the user who owns the client's socket; `None` if no process of this machine has that socket open. May block.
    ///
    /// # Errors
    /// If the kernel's table of sockets cannot be read.
    pub fn client_user_id(self) -> io::Result<Option<u32>> {
        let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let connection = Connection { client: canonical(self.client), server: canonical(self.server) };
        // Sandboxes and small kernels lack sock_diag. The table in /proc takes longer with every socket of the machine.
        let socket = connection.ask_kernel().map(Some).or_else(|_| connection.search_proc())?;
        // A socket that its process has closed has no inode, and the kernel reports root as its owner.
        Ok(socket.filter(|socket| socket.inode != 0).map(|socket| socket.user_id))
    }

    fn ask_kernel(self) -> io::Result<ClientSocket> {
        let netlink =
            Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
        // The kernel queues its response before `send` returns.
        netlink.set_nonblocking(true)?;
        netlink.send(&self.encode_request())?;
        let mut response = [0; 1024];
        let len = (&netlink).read(&mut response)?;

        let is_socket =
            len >= HEADER_LEN + RESPONSE_LEN && response[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
        // If the connection is gone, the kernel returns a listener on the client's port instead.
        if !is_socket || response[HEADER_LEN + 1] == TCP_LISTEN {
            return Err(io::ErrorKind::NotFound.into());
        }
        let mut fields = &response[HEADER_LEN + RESPONSE_LEN - 8..];
        Ok(ClientSocket { user_id: fields.get_u32_ne(), inode: fields.get_u32_ne().into() })
    }

    fn encode_request(self) -> Vec<u8> {
        let mut request = Vec::with_capacity(HEADER_LEN + REQUEST_LEN);
        request.put_u32_ne((HEADER_LEN + REQUEST_LEN) as u32);
        request.put_u16_ne(SOCK_DIAG_BY_FAMILY);
        request.put_u16_ne(NLM_F_REQUEST);
        // The sequence number and the sender.
        request.put_bytes(0, 8);

        request.put_u8(i32::from(Domain::for_address(self.client)) as u8);
        request.put_u8(i32::from(Protocol::TCP) as u8);
        // No extensions, and all states.
        request.put_bytes(0, 2);
        request.put_u32_ne(u32::MAX);
        request.put_u16(self.client.port());
        request.put_u16(self.server.port());
        for address in [self.client, self.server] {
            let mut octets = match address.ip() {
                IpAddr::V4(ip) => ip.octets().to_vec(),
                IpAddr::V6(ip) => ip.octets().to_vec(),
            };
            octets.resize(16, 0);
            request.put_slice(&octets);
        }
        // Any interface, and no cookie.
        request.put_u32_ne(0);
        request.put_bytes(0xff, 8);
        request
    }

    /// Searches both tables, because Java's clients reach IPv4 addresses through IPv6 sockets.
    fn search_proc(self) -> io::Result<Option<ClientSocket>> {
        let ipv6 = File::open("/proc/net/tcp6").ok();
        for table in [File::open("/proc/net/tcp")?].into_iter().chain(ipv6) {
            for line in BufReader::new(table).lines() {
                if let Some(socket) = self.parse_row(&line?) {
                    return Ok(Some(socket));
                }
            }
        }
        Ok(None)
    }

    /// Returns the socket of a row, if that is the client's.
    fn parse_row(self, row: &str) -> Option<ClientSocket> {
        let columns = Vec::from_iter(row.split_ascii_whitespace());
        let [_, local, remote, _, _, _, _, user_id, _, inode, ..] = columns[..] else { return None };
        if parse_address(local)? != self.client || parse_address(remote)? != self.server {
            return None;
        }
        Some(ClientSocket { user_id: user_id.parse().ok()?, inode: inode.parse().ok()? })
    }
}

/// Parses `0100007F:2384`: the address in words of the machine's byte order, and the port.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut octets = Vec::new();
    for start in (0..words.len()).step_by(8) {
        octets.put_u32_ne(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?);
    }
    let ip = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn both_lookups_find_the_owner_of_an_open_socket_and_a_closed_one_has_none() -> io::Result<()> {
        let own = tempfile::tempfile()?.metadata()?.uid();
        let mut routes = vec![(IpAddr::from(Ipv4Addr::LOCALHOST), IpAddr::from(Ipv4Addr::LOCALHOST))];
        if let Ok(ipv6) = TcpListener::bind("[::1]:0") {
            let ipv6 = ipv6.local_addr()?.ip();
            routes.extend([(ipv6, ipv6), (routes[0].0, Ipv4Addr::LOCALHOST.to_ipv6_mapped().into())]);
        }
        for (listen, connect) in routes {
            let listener = TcpListener::bind((listen, 0))?;
            let server = listener.local_addr()?;
            let stream = TcpStream::connect((connect, server.port()))?;
            let (_accepted, client) = listener.accept()?;
            let connection = Connection { client, server };
            assert_eq!(connection.client_user_id()?, Some(own), "{connect}");
            let listed = connection.search_proc()?.expect("it is open");
            let reported = connection.ask_kernel()?;
            assert_eq!((listed.user_id, listed.inode), (reported.user_id, reported.inode), "{connect}");

            drop(stream);
            assert_eq!(connection.client_user_id()?, None, "{connect}");
            let to_listener = Connection { client: server, server: SocketAddr::new(listen, 1) };
            assert_eq!(to_listener.client_user_id()?, None, "{connect}");
        }
        Ok(())
    }
}
