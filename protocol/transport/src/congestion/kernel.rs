//! Linux's statistics and congestion control of a TCP connection. The statistics come from sock_diag(7), as those of `ss` do, because no
//! dependency wraps the socket option `TCP_INFO`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with, sockopt};
use tokio::net::TcpStream;

use super::PathStatistics;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const INET_DIAG_INFO: u16 = 2;
/// An `nlmsghdr` and an `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// An `nlmsghdr` and an `inet_diag_msg`.
const RESPONSE_HEADER_BYTES: usize = 16 + 72;
const TCPI_TOTAL_RETRANS_OFFSET: usize = 100;
const TCPI_MIN_RTT_OFFSET: usize = 148;

pub(super) fn set_algorithm(stream: &TcpStream, name: &str) -> io::Result<()> {
    Ok(sockopt::set_tcp_congestion(stream, name)?)
}

pub(super) fn path_statistics(stream: &TcpStream) -> io::Result<PathStatistics> {
    // The kernel queues its response before the write returns.
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let mut kernel =
        File::from(socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?);
    kernel.write_all(&encode_request(stream.local_addr()?, stream.peer_addr()?))?;
    let mut response = [0; 1024];
    let length = kernel.read(&mut response)?;
    decode_response(&response[..length]).ok_or_else(|| io::Error::other("the kernel reported no tcp_info"))
}

fn encode_request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let padded = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    };
    let family = if local.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let (sequence_and_sender, all_states, any_interface, no_cookie) = ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
    let fields: &[&[u8]] = &[
        &REQUEST_BYTES.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &sequence_and_sender,
        &[family.as_raw() as u8, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0],
        &all_states,
        &local.port().to_be_bytes(),
        &peer.port().to_be_bytes(),
        &padded(local),
        &padded(peer),
        &any_interface,
        &no_cookie,
    ];
    fields.concat()
}

fn decode_response(response: &[u8]) -> Option<PathStatistics> {
    let u16_at = |at: usize| response.get(at..)?.first_chunk().copied().map(u16::from_ne_bytes);
    if u16_at(4)? != SOCK_DIAG_BY_FAMILY {
        return None;
    }
    // An attribute starts with its length and its type.
    let mut at = RESPONSE_HEADER_BYTES;
    while u16_at(at + 2)? != INET_DIAG_INFO {
        at += usize::from(u16_at(at)?).max(4).next_multiple_of(4);
    }
    let info = response.get(at + 4..at + usize::from(u16_at(at)?))?;
    let field = |at: usize| info.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes);
    Some(PathStatistics {
        rtt_min: Duration::from_micros(field(TCPI_MIN_RTT_OFFSET)?.into()),
        retransmissions: field(TCPI_TOTAL_RETRANS_OFFSET)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_reports_a_connection_and_changes_its_algorithm() -> io::Result<()> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        let stream = TcpStream::connect(listener.local_addr()?).await?;
        let path = path_statistics(&stream)?;
        assert_eq!(path.retransmissions, 0);
        assert!(!path.rtt_min.is_zero());
        // Every kernel allows Reno.
        set_algorithm(&stream, "reno")?;
        assert_eq!(sockopt::tcp_congestion(&stream)?, "reno");
        Ok(())
    }
}
