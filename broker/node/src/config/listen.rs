//! Parses listen addresses, which may name `localhost`.

use std::net::{Ipv4Addr, SocketAddr};

/// The text is not a listen address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ADDRESS:PORT of this machine: 127.0.0.1:9440, localhost:9440, or 0.0.0.0:9440 for every address")]
pub struct InvalidListen;

/// Parses a listen address. `localhost` is 127.0.0.1, and `:9440` or `*:9440` is every IPv4 address.
///
/// # Errors
/// If the text has another host name, or no port.
pub fn listen_address(text: &str) -> Result<SocketAddr, InvalidListen> {
    let text = text.trim();
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let (host, port) = text.rsplit_once(':').ok_or(InvalidListen)?;
    let port: u16 = port.parse().map_err(|_| InvalidListen)?;
    match host.to_ascii_lowercase().as_str() {
        "localhost" => Ok((Ipv4Addr::LOCALHOST, port).into()),
        "" | "*" => Ok((Ipv4Addr::UNSPECIFIED, port).into()),
        _ => Err(InvalidListen),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_accepts_localhost_and_wildcards() {
        let cases = [
            ("127.0.0.1:9440", "127.0.0.1:9440"),
            ("localhost:0", "127.0.0.1:0"),
            (":9440", "0.0.0.0:9440"),
            ("*:9440", "0.0.0.0:9440"),
            ("[::1]:9440", "[::1]:9440"),
        ];
        for (text, expected) in cases {
            assert_eq!(listen_address(text).map(|address| address.to_string()), Ok(expected.to_owned()));
        }
        for text in ["", "9440", "localhost", "log.example:9440", "localhost:99999"] {
            assert_eq!(listen_address(text), Err(InvalidListen), "{text}");
        }
    }
}
