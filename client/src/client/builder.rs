//! Connects a client, and waits for a broker or a profile that is not there yet.

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::client::Client;
use crate::config::ClientConfig;
use crate::error::{Error, ProfileError};
use crate::profile::Profile;
use crate::retry::Jitter;
use crate::telemetry::slow_warning::{self, LastError};

/// The settings for connecting. Created by [`Client::builder`].
#[derive(Debug, Clone, Default)]
#[must_use = "a builder does nothing until it connects"]
pub struct ClientBuilder {
    source: ProfileSource,
    address: Option<String>,
    config: ClientConfig,
    wait: Duration,
}

#[derive(Debug, Clone, Default)]
enum ProfileSource {
    #[default]
    Default,
    File(PathBuf),
    Given(Box<Profile>),
}

impl Client {
    /// Returns a builder for a client. By default it uses the profile that `QUIRE_PROFILE` names, else the default profile.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), quire_client::Error> {
    /// let minute = std::time::Duration::from_secs(60);
    /// let client = quire_client::Client::builder().wait_for_broker(minute).connect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }
}

impl ClientBuilder {
    /// Connects with this profile.
    pub fn profile(mut self, profile: Profile) -> ClientBuilder {
        self.source = ProfileSource::Given(Box::new(profile));
        self
    }

    /// Connects with the profile in this file.
    pub fn profile_file(mut self, path: impl Into<PathBuf>) -> ClientBuilder {
        self.source = ProfileSource::File(path.into());
        self
    }

    /// Connects to `quire://HOST:PORT`, or to a list of such addresses, instead of the profile's address.
    pub fn address(mut self, address: impl Into<String>) -> ClientBuilder {
        self.address = Some(address.into());
        self
    }

    /// The client's timeouts, backoff and limits.
    pub fn config(mut self, config: ClientConfig) -> ClientBuilder {
        self.config = config.clamped();
        self
    }

    /// How long to keep trying while no broker responds, its name does not resolve, or the profile's file is missing or empty. The
    /// file is read again for each attempt. Other errors, such as a wrong certificate, are returned at once.
    ///
    /// The last attempt can add a name lookup and [`ClientConfig::connect_timeout`]. `Duration::MAX` waits forever.
    /// Default 0: one attempt.
    pub fn wait_for_broker(mut self, wait: Duration) -> ClientBuilder {
        self.wait = wait;
        self
    }

    /// Connects. After two seconds of waiting, the reason is logged as a `tracing` warning.
    ///
    /// # Errors
    /// The error of the last attempt: there is no usable profile, no broker responds, or one side rejects the other's certificate.
    pub async fn connect(self) -> Result<Client, Error> {
        self.connect_boxed().await
    }

    /// Returns a client without connecting, so that a service can start while its cluster is down. The client connects with its
    /// first request or [`Client::health`], and until then behaves as in any outage.
    ///
    /// Before the first connection, [`Client::cluster_id`] and [`Client::principal`] are empty, [`Client::first_broker`] is 0, and
    /// [`Client::transport`] is TCP.
    ///
    /// # Errors
    /// If there is no usable profile, or if [`ClientBuilder::wait_for_broker`] is set.
    pub fn connect_lazy(self) -> Result<Client, Error> {
        // This pattern has no `..`, so that a new setting cannot be forgotten here.
        let ClientBuilder { source: _, address: _, config, wait } = &self;
        if !wait.is_zero() {
            return Err(Error::InvalidRequest(
                "connect_lazy does not wait; remove wait_for_broker, or call connect".into(),
            ));
        }
        Client::lazy(&self.load_profile()?, config.clone())
    }

    /// Boxed, so that connections are compiled with this crate.
    fn connect_boxed(self) -> BoxFuture<'static, Result<Client, Error>> {
        Box::pin(async move {
            let last_error = LastError::default();
            let connecting = self.connect_with_retries(&last_error);
            slow_warning::with_warnings("waiting for a broker", &last_error, connecting).await
        })
    }

    async fn connect_with_retries(&self, last_error: &LastError) -> Result<Client, Error> {
        let (started, mut jitter, mut failures) = (Instant::now(), Jitter::from_entropy(), 0u32);
        loop {
            let profile = self.load_profile();
            let error = match &profile {
                Ok(profile) => match Client::open(profile, self.config.clone()).await {
                    Ok(client) => return Ok(client),
                    Err(error) => error,
                },
                Err(error) => Error::Profile(error.clone()),
            };
            let time_left = self.wait.saturating_sub(started.elapsed());
            // A starting broker may have written the profile during the attempt.
            if time_left.is_zero() || (!is_temporary(&error) && self.load_profile() == profile) {
                return Err(error);
            }
            last_error.set(&error);
            failures = failures.saturating_add(1);
            tokio::time::sleep(self.config.backoff.pause(failures, &mut jitter).min(time_left)).await;
        }
    }

    fn load_profile(&self) -> Result<Profile, ProfileError> {
        let profile = match &self.source {
            ProfileSource::Default => Profile::load(None)?,
            ProfileSource::File(path) => Profile::load_file(path)?,
            ProfileSource::Given(profile) => Profile::clone(profile),
        };
        Ok(match &self.address {
            Some(address) => profile.at(address),
            None => profile,
        })
    }
}

/// Whether the error can end when a broker starts and writes its profile.
fn is_temporary(error: &Error) -> bool {
    match error {
        Error::Profile(ProfileError::NoDefault { .. } | ProfileError::Missing { .. }) => true,
        Error::Profile(ProfileError::File { path, .. }) => matches!(path.try_exists(), Ok(false)),
        Error::Profile(ProfileError::Invalid { why, .. }) => why == ProfileError::EMPTY,
        error => error.is_retriable(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[tokio::test(start_paused = true)]
    async fn only_a_missing_or_empty_file_is_waited_for() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        std::fs::write(dir.path().join("empty"), "").expect("written");
        std::fs::write(dir.path().join("invalid"), "address = 7").expect("written");
        std::fs::create_dir(dir.path().join("folder")).expect("created");
        for (file, wait, expected_seconds) in [
            ("missing/profile.toml", MINUTE, 60),
            ("empty", MINUTE, 60),
            ("missing", Duration::ZERO, 0),
            ("invalid", Duration::MAX, 0),
            ("folder", MINUTE, 0),
        ] {
            let started = Instant::now();
            let builder = Client::builder().profile_file(dir.path().join(file)).wait_for_broker(wait);
            let error = builder.connect().await.expect_err(file);
            assert!(matches!(error, Error::Profile(_)) && error.to_string().contains(file), "{error}");
            assert_eq!(started.elapsed().as_secs(), expected_seconds, "{file}");
        }
    }
}
