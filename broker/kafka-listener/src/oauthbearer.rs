//! The messages of OAUTHBEARER (RFC 7628), and the session that a token opens (KIP-368).
//!
//! ```text
//! client   n,,^Aauth=Bearer TOKEN^AKEY=VALUE^A^A
//! broker   an empty message, or   {"status":"invalid_token"}
//! client                          ^A
//! broker                          the error
//! ```

use std::time::Duration;

use quire_node::oauth::VerifiedToken;
use quire_protocol::{Timestamp, limits};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

pub(super) const ERROR_CHALLENGE: &str = r#"{"status":"invalid_token"}"#;
const MALFORMED_TEXT: &str = "the OAUTHBEARER message is malformed";

/// The client's first message. It has no `Debug`, which keeps the token out of the log.
pub(super) struct ClientResponse<'a> {
    /// The authorization id, which must be the token's principal.
    pub(super) acts_as: Option<String>,
    pub(super) token: &'a str,
}

/// The times of a session, counted from the login.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SessionTimes {
    /// The client authenticates again within this time.
    pub(super) reported: Duration,
    /// The broker closes the connection after this time.
    pub(super) enforced: Duration,
}

/// The end of a connection that logged in with a token. Each re-authentication moves it.
pub(super) struct TokenSession(watch::Sender<Instant>);

impl<'a> ClientResponse<'a> {
    /// Extensions are ignored, as Kafka ignores those that no plug-in validates.
    pub(super) fn parse(message: &'a str) -> Result<ClientResponse<'a>, &'static str> {
        let ["n" | "y", acts_as, pairs] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(MALFORMED_TEXT);
        };
        let acts_as = match acts_as.strip_prefix("a=") {
            Some(name) => Some(name.replace("=2C", ",").replace("=3D", "=")).filter(|name| !name.is_empty()),
            None if acts_as.is_empty() => None,
            None => return Err(MALFORMED_TEXT),
        };
        let pairs = pairs
            .strip_prefix('\x01')
            .and_then(|pairs| pairs.strip_suffix("\x01\x01"))
            .ok_or(MALFORMED_TEXT)?;
        let auth = pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="));
        match auth.and_then(|auth| auth.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
                Ok(ClientResponse { acts_as, token: token.trim() })
            }
            _ => Err(MALFORMED_TEXT),
        }
    }
}

impl SessionTimes {
    /// The leeway lets requests that began before the token's expiry finish. A token that is valid only through the leeway reports the
    /// leeway too, or its client would authenticate again and again.
    pub(super) fn of(token: &VerifiedToken, now: Timestamp) -> SessionTimes {
        // Clients read a lifetime of 0 as unlimited.
        let until = |end: Timestamp| Duration::from_millis(end.0.saturating_sub(now.0).max(1) as u64);
        let enforced = until(token.accepted_until).min(limits::OAUTH_SESSION_TIME_MAX);
        let valid = until(token.expires_at).min(enforced);
        SessionTimes { reported: if valid < Duration::from_secs(1) { enforced } else { valid }, enforced }
    }
}

impl TokenSession {
    pub(super) fn new(ends_at: Instant) -> TokenSession {
        TokenSession(watch::Sender::new(ends_at))
    }

    pub(super) fn renew(&self, ends_at: Instant) {
        self.0.send_replace(ends_at);
    }

    /// Waits forever for a connection without a token.
    pub(super) async fn wait_until_ended(session: Option<&TokenSession>) {
        let Some(mut ends) = session.map(|session| session.0.subscribe()) else {
            return std::future::pending().await;
        };
        loop {
            let ends_at = *ends.borrow_and_update();
            if timeout_at(ends_at, ends.changed()).await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_engine::rng::{Random, SplitMix64};

    use super::*;

    #[test]
    fn message_has_a_token_and_may_have_extensions() {
        for (message, expected) in [
            ("n,,|auth=Bearer t.t||", Some((None, "t.t"))),
            ("n,a=,|auth=Bearer t||", Some((None, "t"))),
            ("n,a=a=2Cb,|host=h,i|auth=bearer  t|trace=auth=1||", Some((Some("a,b"), "t"))),
            ("n,,|auth=Bearer t|", None),
            ("n,,|auth=Basic t||", None),
            ("n,,|host=h||", None),
            ("n,admin,|auth=Bearer t||", None),
            ("p=tls-unique,,|auth=Bearer t||", None),
            ("|", None),
        ] {
            let message = message.replace('|', "\x01");
            let parsed = ClientResponse::parse(&message).ok();
            assert_eq!(
                parsed.as_ref().map(|parsed| (parsed.acts_as.as_deref(), parsed.token)),
                expected,
                "{message:?}"
            );
        }
    }

    #[test]
    fn random_messages_yield_only_tokens_without_separators() {
        let (mut random, mut accepted) = (SplitMix64::new(1), 0);
        let words = ["\x01", "auth=Bearer ", "\x01\x01", "ö", ",", "="];
        for _ in 0..20_000 {
            let rest: String = (0..6).map(|_| words[random.next_u64() as usize % words.len()]).collect();
            if let Ok(parsed) = ClientResponse::parse(&format!("n,,{rest}")) {
                assert!(!parsed.token.contains('\x01'), "{rest:?}");
                accepted += 1;
            }
        }
        assert!(accepted > 0);
    }

    #[test]
    fn session_follows_the_token() {
        let day = limits::OAUTH_SESSION_TIME_MAX.as_millis();
        for (expires_at, reported, enforced) in [
            (60_000, 60_000, 90_000),
            (500, 30_500, 30_500),
            (-10_000, 20_000, 20_000),
            (-30_000, 1, 1),
            (i64::MAX, day, day),
        ] {
            let accepted_until = Timestamp(expires_at.saturating_add(30_000));
            let token =
                VerifiedToken { principal: String::new(), expires_at: Timestamp(expires_at), accepted_until };
            let times = SessionTimes::of(&token, Timestamp(0));
            assert_eq!((times.reported.as_millis(), times.enforced.as_millis()), (reported, enforced));
        }
    }
}
