//! The clients of a load, which share its producers and consumers so that faults hit both transports.

use quire_client::{Client, Error, Profile, Transport};

/// A client with the profile's transport, and possibly a second one over QUIC.
#[derive(Debug, Clone)]
pub struct LoadClients {
    main: Client,
    quic: Option<Client>,
}

impl LoadClients {
    /// Connects with the default transport and with QUIC, unless the profile insists on one.
    ///
    /// # Errors
    /// If either cannot connect.
    pub async fn connect(profile: Profile) -> Result<LoadClients, Error> {
        let quic = match profile.required_transport() {
            Some(_) => None,
            None => Some(Client::connect_with(profile.clone().transport(Transport::Quic)).await?),
        };
        Ok(LoadClients { main: Client::connect_with(profile).await?, quic })
    }

    /// Returns the client for administration.
    pub fn main(&self) -> &Client {
        &self.main
    }

    /// Returns the client of the producer or consumer with this number.
    pub(crate) fn for_process(&self, number: u32) -> &Client {
        self.quic.as_ref().filter(|_| number % 2 == 1).unwrap_or(&self.main)
    }

    pub(crate) async fn close(&self) {
        self.main.close().await;
        if let Some(quic) = &self.quic {
            quic.close().await;
        }
    }
}

impl From<Client> for LoadClients {
    fn from(main: Client) -> LoadClients {
        LoadClients { main, quic: None }
    }
}
