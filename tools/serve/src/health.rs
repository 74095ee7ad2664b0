//! `quire health`: a health check that needs no shell, no HTTP client and no profile.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use quire_command::CommandFuture;
use quire_command::admin::get;
use quire_command::advice;
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::output;
use quire_node::config::listen_address;

use crate::embedded::connect_address;

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);
const CHECK_ADDRESS_HINT: &str = "check that the broker runs, and that --admin names its admin address";

/// Check that the broker on this machine is ready for clients.
#[derive(Debug, Args)]
#[command(after_help = "\
It requests /readyz from the broker's admin server, and exits with 0 if the broker is ready and with 1 otherwise. The container
image uses it as its health check. 'quire cluster status' checks a whole cluster.")]
pub struct HealthArgs {
    /// The broker's admin address
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = listen_address)]
    #[arg(env = "QUIRE_ADMIN_LISTEN", default_value = "127.0.0.1:9644")]
    admin: SocketAddr,
}

/// Prints `ready` if the broker is ready.
///
/// # Errors
/// If the broker is not ready or does not respond.
pub fn run<'a>(args: &'a HealthArgs) -> CommandFuture<'a> {
    Box::pin(execute(args))
}

async fn execute(args: &HealthArgs) -> Result<Exit, Failure> {
    let admin = connect_address(args.admin);
    match get(admin, "/readyz", RESPONSE_TIME_MAX).await {
        Ok(response) => check(admin, response.status, &response.body)?,
        Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(not_a_broker_failure(admin)),
        Err(error) => {
            let what = format!("no answer from http://{admin}: {}", describe_io(&error));
            return Err(Failure::failed(what).hint(CHECK_ADDRESS_HINT));
        }
    }
    output::print("ready\n")?;
    Ok(Exit::Done)
}

fn check(admin: SocketAddr, status: u16, body: &str) -> Result<(), Failure> {
    match (status, body.trim()) {
        (200, "ready") => Ok(()),
        (503, why) => Err(Failure::failed(format!("the broker is not ready: {why}"))
            .hint(format!("see the broker's log, and: {}", advice!("cluster status")))),
        _ => Err(not_a_broker_failure(admin)),
    }
}

fn not_a_broker_failure(admin: SocketAddr) -> Failure {
    Failure::failed(format!("http://{admin} is not a broker's admin server")).hint(CHECK_ADDRESS_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ready_broker_is_healthy() {
        let checked =
            |status, body| check(([127, 0, 0, 1], 1).into(), status, body).map_err(|error| error.to_string());
        assert_eq!(checked(200, "ready\n"), Ok(()));
        assert!(checked(503, "stopping\n").is_err_and(|error| error.contains("not ready: stopping")));
        for (status, body) in [(404, ""), (200, "<html>")] {
            assert!(checked(status, body).is_err_and(|error| error.contains("not a broker's")), "{status}");
        }
    }
}
