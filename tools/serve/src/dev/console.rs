//! The web console of `quire dev`.

use std::sync::Arc;

use quire_client::{Client, ClientConfig};
use quire_command::choice::ClusterChoice;
use quire_command::failure::Failure;
use quire_command::{advice, output, scratch};
use quire_console::{Console, Options};
use quire_node::shutdown::BUILT_IN_CONSOLE_NAME;
use quire_protocol::sync::lock;

use super::DevArgs;
use super::local::Brokers;
use super::written::WrittenProfile;

/// Starts listening, unless `--no-console` is given. A failure is only a warning if the user named no address.
pub(super) async fn bind(
    args: &DevArgs,
    profile: &WrittenProfile,
    brokers: Arc<Brokers>,
) -> Result<Option<Console>, Failure> {
    if args.no_console {
        return Ok(None);
    }
    let choice = ClusterChoice { profile: Some(profile.name_in_any_directory()), ..ClusterChoice::default() };
    let bound = Console::bind(Options {
        listen: args.console,
        decoder: args.schema.decoder(&choice, None).await?,
        choice,
        local_brokers: Some(brokers),
        ..Options::default()
    });
    match bound.await {
        Ok(console) => Ok(Some(console)),
        Err(failure) if args.console.is_some() => {
            Err(failure.replace_hints("choose another address with --console, or use --no-console"))
        }
        Err(failure) => {
            tracing::warn!("{}", failure.replace_hints("'quire dev' runs without the console"));
            Ok(None)
        }
    }
}

/// Serves the console until `stop` completes, and then purges the topics of its jobs and closes its client.
pub(super) async fn serve_until(console: Option<Console>, brokers: &Brokers, stop: impl Future<Output = ()>) {
    let scratch_topics = console.as_ref().map(Console::scratch_topics).unwrap_or_default();
    let mut client = None;
    let serve = async {
        if let Some(mut console) = console {
            // The brokers have no additional client while no browser uses the console.
            console.wait_for_connection().await;
            let mut config = ClientConfig::default();
            BUILT_IN_CONSOLE_NAME.clone_into(&mut config.client_name);
            match Client::connect_configured(brokers.profile().await, config).await {
                Ok(connected) => crate::console::serve(console, client.insert(connected).clone()).await,
                Err(error) => output::note(&format!(
                    "warning: the console stopped: {error}; start another with: {}",
                    advice!("console")
                )),
            }
        }
        std::future::pending().await
    };
    tokio::select! {
        () = serve => {}
        () = stop => {}
    }
    if let Some(client) = client {
        let topics = lock(&scratch_topics).clone();
        scratch::purge_topics(&client, &topics).await;
        client.close().await;
    }
}
