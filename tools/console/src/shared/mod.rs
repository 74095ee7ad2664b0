//! A console that a team shares. It has no credentials: each person signs in with a password, which the brokers check.
//!
//! ```text
//! connections ─► exposure (encryption, origin) ─► routes ─┬─► attempts ─► brokers    a sign-in
//!                                                         └─► sessions ─► accounts   every other request
//! ```

mod accounts;
mod attempts;
mod connections;
mod exposure;
mod known_brokers;
mod routes;
mod sessions;
mod tls;

use std::sync::Arc;

use quire_client::Profile;
use quire_command::failure::Failure;

pub use exposure::PublicUrl;
pub use sessions::SessionTimes;
pub use tls::{TlsFiles, read_pem};

use crate::listener::Listener;
use crate::{DEFAULT_ADDRESS, Options};
use accounts::Accounts;
use connections::{Connections, Peer};
use exposure::Exposure;
use routes::Gate;
use tls::Certificate;

type LoadProfile = Arc<dyn Fn() -> Result<Profile, Failure> + Send + Sync>;

/// How people sign in to a shared console.
pub struct LoginOptions {
    /// Returns the cluster's addresses and authority. Each sign-in calls it, on a thread that may block.
    pub load_profile: LoadProfile,
    /// The console's certificate, unless it serves plain HTTP.
    pub tls: Option<TlsFiles>,
    /// The address that browsers use.
    pub public_url: Option<PublicUrl>,
    /// When sessions end.
    pub times: SessionTimes,
}

/// A shared console that listens, but does not serve yet.
pub struct SharedConsole {
    connections: Connections,
    gate: Arc<Gate>,
    link: String,
}

impl SharedConsole {
    /// Starts listening. It does not connect to the cluster.
    ///
    /// # Errors
    /// If passwords would cross a network unencrypted, a file is not usable, or the address is not available.
    pub async fn bind(options: Options, login: LoginOptions) -> Result<SharedConsole, Failure> {
        let exposure = Exposure::choose(
            options.listen.unwrap_or(DEFAULT_ADDRESS),
            login.tls.is_some(),
            login.public_url.clone(),
        )?;
        (login.load_profile)()?;
        let certificate = login.tls.map(Certificate::load).transpose()?;
        let (listener, address) = Listener::bind(options.listen).await?;
        let link = match login.public_url {
            Some(url) => format!("{url}/"),
            None => format!("{}://{address}/", exposure.scheme()),
        };
        let gate =
            Gate::new(exposure, address.port(), Accounts::new(options, login.load_profile, login.times));
        Ok(SharedConsole { connections: Connections::new(listener, certificate), gate: Arc::new(gate), link })
    }

    /// Returns the address that people open. It contains no secret.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Serves until `stop` completes, and then ends all sessions and jobs.
    pub async fn serve_until(self, stop: impl Future<Output = ()>) {
        let service = routes::router(self.gate.clone()).into_make_service_with_connect_info::<Peer>();
        tokio::select! {
            _ = axum::serve(self.connections, service).into_future() => {}
            () = self.gate.accounts.expire_sessions() => {}
            () = stop => {}
        }
        self.gate.accounts.close_all().await;
    }
}

/// Writes a line of the console's log. The brokers' audit log has only the console's address, and this one has the browser's.
fn log(message: &str) {
    use quire_command::{output, time};
    output::note(&format!("{} {}", time::show(time::now()), message.replace(char::is_control, " ")));
}
