//! `quire bench serve`: the broker that a benchmark starts as its child. It is here so that `quire-bench` does not depend on the broker.

use std::time::Duration;

use quire_bench::broker::{ReadyMessage, ServeArgs, temporary_folder};
use quire_broker::{Broker, Config};
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::{CommandFuture, output};
use tokio::io::AsyncReadExt;

use crate::embedded;

/// Serves until standard input closes, then removes its data.
pub fn serve(args: &ServeArgs) -> CommandFuture<'_> {
    Box::pin(execute(args))
}

async fn execute(args: &ServeArgs) -> Result<Exit, Failure> {
    let folder = temporary_folder(args.data.as_deref())?;
    let mut config = Config::new(folder.path());
    config.network.listen = ([127, 0, 0, 1], 0).into();
    config.admin_listen = Some(([127, 0, 0, 1], 0).into());
    // Free a repetition's files at once, so that they do not affect the next one.
    config.broker.deletion_grace = Duration::ZERO;
    config.broker.undelete_time = Duration::ZERO;
    let broker = Broker::from_config(config).await.map_err(|error| embedded::start_failure(&error))?;
    let credentials = broker.credentials();
    output::print_json(&ReadyMessage {
        address: format!("quire://{}", broker.address()),
        admin: broker.admin_address().expect("the admin listener is configured").to_string(),
        data: folder.path().to_owned(),
        authority: credentials.authority_pem,
        certificate: credentials.certificate_pem,
        key: credentials.key_pem,
    })?;
    // A read error counts as the end of input.
    let _ = tokio::io::stdin().read_to_end(&mut Vec::new()).await;
    let report = broker.shutdown().await;
    folder.close().map_err(|error| Failure::failed(format!("the data stays: {}", describe_io(&error))))?;
    Ok(if report.clean { Exit::Done } else { Exit::Failed })
}
