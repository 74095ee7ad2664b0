//! `quire cluster`: adds the work on a broker's data directory to the subcommands of `quire_admin`.

use std::path::Path;

use clap::Subcommand;
use quire_broker::ClientCredentials;
use quire_client::Profile;
use quire_command::choice::ClusterChoice;
use quire_command::failure::Exit;
use quire_command::{CommandFuture, output};

use crate::recover;

/// All subcommands of `quire cluster`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    #[command(flatten)]
    Administer(quire_admin::cluster::ClusterCommand),
    /// Make one broker the whole cluster, after the others were lost for good
    Recover(recover::RecoverArgs),
}

/// Runs a `cluster` subcommand.
///
/// # Errors
/// If a request fails, or a file cannot be read or written.
pub fn run<'a>(choice: &'a ClusterChoice, command: &'a ClusterCommand) -> CommandFuture<'a> {
    match command {
        ClusterCommand::Administer(command) => {
            quire_admin::cluster::run(choice, command, with_new_certificate)
        }
        ClusterCommand::Recover(args) => Box::pin(async { recover::run(args).await.map(|()| Exit::Done) }),
    }
}

/// Gives the profile a new certificate, because the stored one may have expired or been revoked.
fn with_new_certificate(profile: Profile, data: &Path) -> Profile {
    let passphrase = std::env::var("QUIRE_CA_PASSPHRASE").ok().filter(|text| !text.is_empty());
    match ClientCredentials::sign_in(data, passphrase.as_deref()) {
        Ok(new) => {
            profile.cluster_authority_pem(&new.authority_pem).identity_pem(new.certificate_pem, new.key_pem)
        }
        Err(error) => {
            output::note(&format!(
                "no new certificate was signed, so the profile has the one from the data directory: {error}"
            ));
            profile
        }
    }
}
