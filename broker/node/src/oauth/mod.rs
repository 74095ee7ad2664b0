//! OAuth tokens, and the keys of their issuer.
//!
//! One task loads the keys: periodically, and when a login meets a key that it does not know. Loads are at least [`LOAD_PAUSE`] apart,
//! so clients cannot make the broker flood the issuer. A load that fails keeps the known keys.

mod certificate;
mod keys;
mod source;
#[cfg(test)]
mod tests;
mod token;

use std::sync::Arc;
use std::time::Duration;

use quire_base::log_throttle::LogThrottle;
use quire_protocol::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::config::{Config, KeySource, OAuthConfig};
use keys::KeySet;
pub use token::{TokenError, VerifiedToken};

/// The shortest time between the starts of two loads.
const LOAD_PAUSE: Duration = Duration::from_secs(3);
/// How long a login waits for a load. It exceeds the pause, so that a load can start, and is below `HELLO_TIME_MAX`.
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(8);
/// Even a load that makes progress ends after this time, because withdrawn keys stay valid meanwhile.
const LOAD_TIME_MAX: Duration = Duration::from_secs(120);
/// A failed load is repeated after this time at the latest.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
const NO_KEY_TEXT: &str = "oauth.jwks has no usable key for signatures; no token is accepted";

/// Loads the configured issuer's keys once, and returns warnings. A failed load is only a warning, because a broker repeats it.
///
/// # Errors
/// If no token can be accepted: the system has no authorities for the URL, or the key set has no usable key.
pub async fn check_issuer(config: Config) -> Result<Vec<String>, String> {
    let Some(config) = config.oauth else { return Ok(Vec::new()) };
    let cannot_load = |why| format!("cannot load the keys of oauth.jwks: {why}");
    if let (KeySource::Url(url), None) = (&config.jwks, &config.authorities) {
        source::tls_config(url, &config).await.map_err(cannot_load)?;
    }
    let keys = match limit_load_time(source::load(&config)).await {
        Ok(keys) => keys,
        Err(why) => return Ok(vec![cannot_load(why)]),
    };
    let unusable = keys.unusable.iter().map(ToString::to_string);
    match keys.count() {
        0 => Err(unusable.fold(NO_KEY_TEXT.to_owned(), |all, key| format!("{all}; {key}"))),
        _ => Ok(unusable.collect()),
    }
}

/// Verifies the tokens of one issuer.
pub struct Issuer {
    config: OAuthConfig,
    loaded: watch::Sender<LoadedKeys>,
    load_wanted: Notify,
}

#[derive(Default)]
struct LoadedKeys {
    keys: Arc<KeySet>,
    /// When the last finished load started.
    started_at: Option<Instant>,
    has_failed: bool,
}

impl Issuer {
    /// The issuer has no keys until [`Issuer::refresh_keys`] runs.
    pub fn new(config: OAuthConfig) -> Arc<Issuer> {
        Arc::new(Issuer { config, loaded: watch::Sender::default(), load_wanted: Notify::new() })
    }

    /// Loads the keys from their configured location, forever.
    pub async fn refresh_keys(self: Arc<Issuer>) {
        self.refresh_keys_with(|| source::load(&self.config)).await;
    }

    /// A token with an unknown key waits for the next load, because Kafka's clients give up after a failed login.
    pub async fn verify(
        &self,
        token: &str,
        now: impl Fn() -> Timestamp,
    ) -> Result<VerifiedToken, TokenError> {
        let asked_at = Instant::now();
        let mut loads = self.loaded.subscribe();
        loop {
            let (keys, is_fresh, has_failed) = {
                let loaded = loads.borrow_and_update();
                (Arc::clone(&loaded.keys), loaded.started_at >= Some(asked_at), loaded.has_failed)
            };
            match keys.verify(token, &self.config, now()) {
                Err(TokenError::UnknownKey | TokenError::UnusableKey) if !is_fresh => {
                    self.load_wanted.notify_one()
                }
                Err(TokenError::UnknownKey) if has_failed => return Err(TokenError::KeysUnavailable),
                outcome => return outcome,
            }
            let load = timeout_at(asked_at + LOGIN_WAIT_MAX, loads.changed()).await;
            if !matches!(load, Ok(Ok(()))) {
                return Err(TokenError::KeysUnavailable);
            }
        }
    }

    async fn refresh_keys_with<F: Future<Output = Result<KeySet, String>>>(&self, load: impl Fn() -> F) {
        let warnings = LogThrottle::default();
        loop {
            let started_at = Instant::now();
            let outcome = limit_load_time(load()).await;
            self.log_load(&outcome, &warnings);
            let has_failed = outcome.is_err();
            self.loaded.send_modify(|loaded| {
                let keys = outcome.map_or_else(|_| Arc::clone(&loaded.keys), Arc::new);
                *loaded = LoadedKeys { keys, started_at: Some(started_at), has_failed };
            });
            let interval =
                if has_failed { self.config.refresh.min(RETRY_INTERVAL) } else { self.config.refresh };
            sleep_until(started_at + LOAD_PAUSE).await;
            let _ = timeout_at(started_at + interval, self.load_wanted.notified()).await;
        }
    }

    fn log_load(&self, outcome: &Result<KeySet, String>, warnings: &LogThrottle) {
        let (previous, had_failed) = {
            let loaded = self.loaded.borrow();
            (Arc::clone(&loaded.keys), loaded.has_failed)
        };
        for key in
            outcome.iter().flat_map(|keys| &keys.unusable).filter(|key| !previous.unusable.contains(key))
        {
            tracing::warn!("{key}");
        }
        let known = previous.count();
        match outcome.as_ref().map(KeySet::count) {
            Err(why) if warnings.try_log().is_some() => {
                tracing::warn!(
                    why,
                    known,
                    "cannot load the keys of oauth.jwks; only tokens with known keys are accepted"
                );
            }
            Ok(0) if warnings.try_log().is_some() => {
                tracing::warn!("{NO_KEY_TEXT}");
            }
            Ok(keys) if had_failed || keys != known => tracing::info!(keys, "loaded the keys of oauth.jwks"),
            _ => {}
        }
    }
}

async fn limit_load_time(load: impl Future<Output = Result<KeySet, String>>) -> Result<KeySet, String> {
    timeout(LOAD_TIME_MAX, load).await.unwrap_or_else(|_| Err("it timed out".to_owned()))
}
