//! How browsers reach a shared console. The form is served only where the password would not cross a network unencrypted.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use axum::http::HeaderMap;
use axum::http::uri::Authority;
use quire_base::http::Url;
use quire_command::failure::Failure;

use crate::access::header_text;

/// The address that browsers use, in the form of their `Origin` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicUrl(String);

#[derive(Debug, PartialEq, Eq)]
pub enum Exposure {
    /// The console encrypts. It serves any host name, because a name that was rebound to it does not match its certificate.
    Tls(Option<PublicUrl>),
    /// A proxy encrypts, and reports the browser's scheme and address.
    Proxy(PublicUrl),
    /// Browsers connect to their own machine, which has the console or a forwarded port.
    Loopback,
}

impl Exposure {
    pub fn choose(listen: SocketAddr, has_tls: bool, url: Option<PublicUrl>) -> Result<Exposure, Failure> {
        match url {
            Some(url) if has_tls && !url.is_https() => {
                Err(Failure::usage("with --tls-certificate, --public-url must start with https://"))
            }
            url if has_tls => Ok(Exposure::Tls(url)),
            Some(url) if url.is_https() => Ok(Exposure::Proxy(url)),
            None if !listen.ip().is_loopback() => Err(Failure::usage(format!(
                "other machines can reach {listen}, and passwords would not be encrypted"
            ))
            .hint("serve HTTPS: --tls-certificate FILE --tls-key FILE")
            .hint("or name a proxy with TLS: --public-url https://console.example.com")
            .hint("or serve only a forwarded port: --public-url http://localhost:9640")),
            _ => Ok(Exposure::Loopback),
        }
    }

    pub fn scheme(&self) -> &'static str {
        if *self == Exposure::Loopback { "http" } else { "https" }
    }

    /// Detects a browser that took an unencrypted way. Other programs can forge these headers, and expose only their own password.
    pub fn check_encryption(&self, headers: &HeaderMap) -> Result<(), Failure> {
        let value = |name| header_text(headers, name).unwrap_or_default();
        let is_https = value("x-forwarded-proto")
            .split(',')
            .next()
            .is_some_and(|it| it.trim().eq_ignore_ascii_case("https"));
        let is_local = Authority::from_str(value("host")).is_ok_and(|it| is_loopback(it.host()))
            && value("x-forwarded-for").is_empty();
        match self {
            Exposure::Proxy(url) if !is_https => Err(Failure::failed("this request did not come through the proxy with TLS")
                .hint(format!("open {url}"))
                .hint("if you did, the proxy must send the header X-Forwarded-Proto: https")),
            Exposure::Loopback if !is_local => Err(Failure::failed("this console does not encrypt, so it serves only localhost")
                .hint("forward its port, or start it with --tls-certificate, or behind a proxy with --public-url https://NAME")),
            _ => Ok(()),
        }
    }

    pub fn is_own_origin(&self, origin: &str, headers: &HeaderMap) -> bool {
        let host = header_text(headers, "host").unwrap_or_default();
        origin.eq_ignore_ascii_case(&format!("{}://{host}", self.scheme()))
            || matches!(self, Exposure::Tls(Some(url)) | Exposure::Proxy(url) if url.0 == origin)
    }

    /// Returns the browser's address. Only the last entry of `X-Forwarded-For` is the proxy's own; the browser can send the others.
    pub fn browser_address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let forwarded = || {
            let Exposure::Proxy(_) = self else { return None };
            let last = headers
                .get_all("x-forwarded-for")
                .iter()
                .next_back()?
                .as_bytes()
                .rsplit(|byte| *byte == b',')
                .next()?;
            let last = str::from_utf8(last).ok()?.trim();
            IpAddr::from_str(last).or_else(|_| SocketAddr::from_str(last).map(|it| it.ip())).ok()
        };
        forwarded().unwrap_or(peer).to_canonical()
    }
}

impl PublicUrl {
    fn is_https(&self) -> bool {
        self.0.starts_with("https:")
    }
}

impl FromStr for PublicUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<PublicUrl, &'static str> {
        let url = Url::parse(text.trim()).ok_or("expected an address such as https://console.example.com")?;
        if !url.target().trim_end_matches('/').is_empty() {
            return Err(
                "the console cannot be served below a path: give it a host name or a port of its own",
            );
        }
        if !url.is_secure() && !url.is_loopback() {
            return Err(
                "passwords would not be encrypted: use https://, or http://localhost for a forwarded port",
            );
        }
        let scheme = if url.is_secure() { "https" } else { "http" };
        Ok(PublicUrl(format!("{scheme}://{}", url.authority())))
    }
}

impl fmt::Display for PublicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || IpAddr::from_str(host.trim_matches(['[', ']'])).is_ok_and(|it| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::tests::headers;

    fn proxy() -> Exposure {
        Exposure::Proxy(PublicUrl("https://example.com".into()))
    }

    #[test]
    fn a_public_url_becomes_an_origin() {
        for (text, origin) in [
            ("HTTPS://Example.com:443/", "https://example.com"),
            ("https://example.com:80", "https://example.com:80"),
            ("http://[::1]:9640", "http://[::1]:9640"),
        ] {
            assert_eq!(text.parse(), Ok(PublicUrl(origin.into())));
        }
        for text in [
            "",
            "a",
            "http://a",
            "https://",
            "https://a/b",
            "https://u@a:1",
            "https://a:x",
            "https://:1",
            "ftp://a",
        ] {
            assert!(PublicUrl::from_str(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_reachable_address_needs_a_choice_of_encryption() {
        let choose =
            |has_tls, url: &str| Exposure::choose(([0, 0, 0, 0], 1).into(), has_tls, url.parse().ok()).ok();
        assert_eq!(choose(false, ""), None);
        assert_eq!(choose(true, "http://localhost"), None);
        assert_eq!(choose(true, ""), Some(Exposure::Tls(None)));
        assert_eq!(choose(false, "https://example.com"), Some(proxy()));
        assert_eq!(choose(false, "http://localhost"), Some(Exposure::Loopback));
    }

    #[test]
    fn unencrypted_requests_are_served_only_on_the_browsers_machine() {
        for (exposure, lines, is_served) in [
            (Exposure::Loopback, "host: localhost:8000", true),
            (Exposure::Loopback, "host: 192.0.2.1:9640", false),
            (Exposure::Loopback, "host: 127.0.0.1\nx-forwarded-for: 192.0.2.1", false),
            (proxy(), "host: 127.0.0.1\nx-forwarded-proto: https, http", true),
            (proxy(), "host: example.com\nx-forwarded-proto: http", false),
            (proxy(), "host: example.com", false),
        ] {
            assert_eq!(exposure.check_encryption(&headers(lines)).is_ok(), is_served, "{lines}");
        }
    }

    #[test]
    fn an_origin_must_have_the_consoles_scheme_and_port() {
        assert!(proxy().is_own_origin("https://example.com", &headers("host: 127.0.0.1:9640")));
        for origin in ["http://example.com", "https://example.com:8443", "https://a.example.com", "null"] {
            assert!(!proxy().is_own_origin(origin, &headers("host: example.com")), "{origin}");
        }
    }

    #[test]
    fn only_a_proxy_reports_the_browsers_address() {
        let peer = IpAddr::from([192, 0, 2, 1]);
        let headers = headers("x-forwarded-for: 192.0.2.2\nx-forwarded-for: ü, 192.0.2.3, 192.0.2.4:50000");
        assert_eq!(proxy().browser_address(peer, &headers), IpAddr::from([192, 0, 2, 4]));
        assert_eq!(Exposure::Tls(None).browser_address(peer, &headers), peer);
    }
}
