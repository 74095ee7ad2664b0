//! Decides whether a request is served.
//!
//! The console acts with the user's credentials, and both local programs and foreign web pages can reach its port:
//!
//! | threat | defence |
//! |---|---|
//! | a local program that connects to the port | a session cookie, which requires a one-time token |
//! | a foreign name that resolves to this machine | `Host` must be an IP address, `localhost` or a configured name |
//! | a foreign page, also one on another port of `localhost` | `Origin` must match `Host`, and changes must carry it |
//! | a server on another port, to which browsers send the host's cookies | the cookie has a [random path](crate::session_path) |

use std::collections::VecDeque;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::{HeaderMap, Method, header};
use quire_base::http::is_own_host;

/// The number of browsers that can be signed in. A further one signs out the oldest.
const SESSIONS_MAX: usize = 64;

/// Why a request is not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    UnknownHost(String),
    ForeignOrigin,
    NotSignedIn,
    ReadOnly,
}

/// The console's current token and sessions.
pub struct Access {
    hosts: Vec<String>,
    is_read_only: bool,
    /// Contains the port, because browsers share cookies among all ports of a host.
    cookie_name: String,
    token: String,
    sessions: VecDeque<String>,
}

/// The random values that a sign-in needs.
pub struct Secrets {
    pub session: String,
    pub next_token: String,
}

impl Access {
    pub fn new(options: &crate::Options, port: u16, token: String) -> Access {
        Access {
            hosts: options.hosts.clone(),
            is_read_only: options.is_read_only,
            cookie_name: format!("quire-console-{port}"),
            token,
            sessions: VecDeque::new(),
        }
    }

    pub fn token(&self) -> &str {
        &self.token
    }

    /// Checks where a request is addressed to and where it comes from.
    pub fn check_source(&self, method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
        let host = header_text(headers, "host").unwrap_or_default();
        if !is_own_host(host, &self.hosts) {
            return Err(Refusal::UnknownHost(host.to_owned()));
        }
        check_origin(method, headers, |origin| {
            origin.split_once("://").is_some_and(|(_, it)| it.eq_ignore_ascii_case(host))
        })
    }

    /// Checks that the browser is signed in and may use this method.
    pub fn check_session(&self, method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
        let is_signed_in = cookies(headers, &self.cookie_name)
            .any(|value| self.sessions.iter().any(|session| is_same_secret(session, value)));
        if !is_signed_in {
            return Err(Refusal::NotSignedIn);
        }
        if self.is_read_only && !method.is_safe() { Err(Refusal::ReadOnly) } else { Ok(()) }
    }

    /// Exchanges the current token for a session. Returns the value of `Set-Cookie`, or `None` for a wrong or used token.
    pub fn sign_in(&mut self, token: &str, secrets: Secrets) -> Option<String> {
        if !is_same_secret(&self.token, token.as_bytes()) {
            return None;
        }
        let cookie = format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie_name, secrets.session);
        self.token = secrets.next_token;
        self.sessions.truncate(SESSIONS_MAX - 1);
        self.sessions.push_front(secrets.session);
        Some(cookie)
    }
}

/// Refuses the requests of foreign pages, except for following a link.
pub fn check_origin(
    method: &Method,
    headers: &HeaderMap,
    is_own: impl FnOnce(&str) -> bool,
) -> Result<(), Refusal> {
    let value = |name| header_text(headers, name);
    let is_own_origin = value("origin").map_or(method.is_safe(), is_own);
    // Browsers send no Origin when a page loads an image or a script.
    let is_embedded = matches!(value("sec-fetch-site"), Some("same-site" | "cross-site"))
        && value("sec-fetch-dest") != Some("document");
    if is_own_origin && !is_embedded { Ok(()) } else { Err(Refusal::ForeignOrigin) }
}

/// Returns a header's first value. One that is not ASCII reads as empty.
pub fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Returns the values of all cookies with this name.
pub fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    (headers.get_all(header::COOKIE).into_iter())
        // Cookies of other local programs need not be ASCII.
        .flat_map(|cookies| cookies.as_bytes().split(|byte| *byte == b';'))
        .filter_map(move |cookie| cookie.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

pub fn is_same_secret(secret: &str, given: &[u8]) -> bool {
    verify_slices_are_equal(secret.as_bytes(), given).is_ok()
}

#[cfg(test)]
pub mod tests {
    use std::str::FromStr;

    use axum::http::{HeaderName, HeaderValue};

    use super::*;
    use crate::Options;

    fn access(is_read_only: bool) -> Access {
        let options = Options { hosts: vec!["console.example".into()], is_read_only, ..Options::default() };
        Access::new(&options, 9645, "token-0".into())
    }

    pub fn headers(lines: &str) -> HeaderMap {
        let header = |line: &str| {
            let (name, value) = line.split_once(": ").expect("a header");
            (
                HeaderName::from_str(name).expect("a name"),
                HeaderValue::from_bytes(value.as_bytes()).expect("a value"),
            )
        };
        lines.lines().map(header).collect()
    }

    fn secrets(number: usize) -> Secrets {
        Secrets { session: format!("session-{number}"), next_token: format!("token-{number}") }
    }

    #[test]
    fn only_addresses_and_known_names_are_accepted_as_host() {
        let check = |host: &str| access(false).check_source(&Method::GET, &headers(&format!("host: {host}")));
        for host in ["127.0.0.1:9645", "LOCALHOST:8000", "[::1]:9645", "192.0.2.1", "console.example"] {
            assert_eq!(check(host), Ok(()), "{host}");
        }
        for host in ["other.example:9645", "localhost.example", "127.0.0.1.example", "a b", ""] {
            assert_eq!(check(host), Err(Refusal::UnknownHost(host.into())));
        }
    }

    #[test]
    fn foreign_pages_may_only_link_to_the_console() {
        for (method, more, is_served) in [
            (Method::POST, "origin: http://localhost:9645", true),
            (Method::POST, "origin: https://localhost:9645", true),
            (Method::POST, "origin: http://localhost:8000", false),
            (Method::POST, "origin: null", false),
            (Method::POST, "", false),
            (Method::GET, "origin: http://other.example", false),
            (Method::GET, "sec-fetch-site: same-site\nsec-fetch-dest: script", false),
            (Method::GET, "sec-fetch-site: cross-site\nsec-fetch-dest: iframe", false),
            (Method::GET, "sec-fetch-site: cross-site\nsec-fetch-dest: document", true),
            (Method::GET, "sec-fetch-site: same-origin\nsec-fetch-dest: empty", true),
        ] {
            let outcome =
                access(false).check_source(&method, &headers(&format!("host: localhost:9645\n{more}")));
            assert_eq!(
                outcome,
                if is_served { Ok(()) } else { Err(Refusal::ForeignOrigin) },
                "{method} {more}"
            );
        }
    }

    #[test]
    fn a_token_signs_in_one_browser() {
        let mut access = access(false);
        assert_eq!(access.sign_in("", secrets(1)), None);
        let cookie = access.sign_in("token-0", secrets(1));
        assert_eq!(
            cookie.as_deref(),
            Some("quire-console-9645=session-1; Path=/; HttpOnly; SameSite=Strict")
        );
        assert_eq!(access.sign_in("token-0", secrets(2)), None);
        assert_eq!(access.token(), "token-1");

        let check =
            |cookie: &str| access.check_session(&Method::POST, &headers(&format!("cookie: {cookie}")));
        assert_eq!(check("theme=grün; quire-console-9645=old; quire-console-9645=session-1"), Ok(()));
        for wrong in ["quire-console-9645=", "quire-console-9645=token-1", "quire-console-96450=session-1"] {
            assert_eq!(check(wrong), Err(Refusal::NotSignedIn), "{wrong}");
        }
    }

    #[test]
    fn a_read_only_console_serves_no_post() {
        let mut access = access(true);
        access.sign_in("token-0", secrets(1)).expect("the current token");
        let cookie = headers("cookie: quire-console-9645=session-1");
        assert_eq!(access.check_session(&Method::GET, &cookie), Ok(()));
        assert_eq!(access.check_session(&Method::POST, &cookie), Err(Refusal::ReadOnly));
    }

    #[test]
    fn the_oldest_session_ends_at_the_limit() {
        let mut access = access(false);
        for number in 0..=SESSIONS_MAX {
            access.sign_in(&format!("token-{number}"), secrets(number + 1)).expect("the current token");
        }
        let check = |number: usize| {
            access.check_session(
                &Method::GET,
                &headers(&format!("cookie: quire-console-9645=session-{number}")),
            )
        };
        assert_eq!((check(1), check(2)), (Err(Refusal::NotSignedIn), Ok(())));
    }
}
