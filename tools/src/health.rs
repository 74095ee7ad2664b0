//! `quire health`: a health check that needs no shell, no HTTP client and no profile.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use quire_broker::config::listen_address;
use quire_command::admin::get;
use quire_command::embedded::from_here;
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::output;
use tokio::time::timeout;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
const CHECK_ADDRESS: &str = "check that the broker runs, and that --admin names its admin address";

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

/// Prints `ready` if the broker is.
///
/// # Errors
/// If it is not ready, or does not answer.
pub async fn run(args: &HealthArgs) -> Result<Exit, Failure> {
    let admin = from_here(args.admin);
    let answer = timeout(ANSWER_TIME_MAX, get(admin, "/readyz")).await;
    let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(|error| {
        Failure::failed(format!("no answer from http://{admin}: {}", describe_io(&error))).hint(CHECK_ADDRESS)
    })?;
    judge(admin, &answer)?;
    output::print("ready\n")?;
    Ok(Exit::Done)
}

fn judge(admin: SocketAddr, answer: &str) -> Result<(), Failure> {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    match (head.split(' ').nth(1), body.trim()) {
        (Some("200"), "ready") => Ok(()),
        (Some("503"), why) => Err(Failure::failed(format!("the broker is not ready: {why}"))
            .hint("see the broker's log, and: quire cluster status")),
        _ => {
            Err(Failure::failed(format!("http://{admin} is not a broker's admin server")).hint(CHECK_ADDRESS))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ready_broker_is_healthy() {
        let judged = |answer| judge(([127, 0, 0, 1], 1).into(), answer).map_err(|error| error.to_string());
        assert_eq!(judged("HTTP/1.1 200 OK\r\n\r\nready\n"), Ok(()));
        let stopping = judged("HTTP/1.1 503 Service Unavailable\r\n\r\nstopping\n");
        assert!(stopping.is_err_and(|error| error.contains("not ready: stopping")));
        for other in ["", "HTTP/1.1 404 Not Found\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n<html>"] {
            assert!(judged(other).is_err_and(|error| error.contains("not a broker's")), "{other}");
        }
    }
}
