//! A broker inside this process, as `dev`, `demo` and `broker` run one.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use quire_broker::{Broker, Builder, DataDirectoryError, ShutdownReport, StartError};
use quire_client::Profile;

use crate::failure::{Failure, describe_io};
use crate::output::{self, counted};
use crate::signals::StopSignals;
use crate::time;

/// The default port of metrics and health.
pub const ADMIN_PORT: u16 = 9644;
/// The file in a data directory with what clients need.
pub const CLIENT_PROFILE: &str = "client-profile.toml";
/// The part of a data directory that every broker has.
const METADATA: &str = "metadata";

/// Starts a broker, unless it is to stop before that is done: then `None`. A log that is being recovered is left as it
/// is, for the next start.
///
/// # Errors
/// If it does not start.
pub async fn start(
    starting: impl Future<Output = Result<Broker, StartError>> + Send + 'static,
    stop: &mut StopSignals,
) -> Result<Option<Broker>, Failure> {
    // On a task of its own: whatever it is doing, the signal is heard.
    let mut starting = tokio::spawn(starting);
    tokio::select! {
        started = &mut starting => match started {
            Ok(started) => started.map(Some).map_err(|error| explain_start(&error)),
            Err(error) => Err(Failure::failed(format!("the broker did not start: {error}"))),
        },
        () = stop.stop() => {
            starting.abort();
            output::note("stopped before it was ready");
            Ok(None)
        }
    }
}

/// Starts a broker in an empty temporary folder. A signal waits for the end of this short start, because the threads of an
/// aborted one would write into the folder while it is removed.
///
/// # Errors
/// If it does not start.
pub async fn start_temporary(builder: Builder) -> Result<Broker, Failure> {
    builder.start().await.map_err(|error| explain_start(&error))
}

/// A profile that reaches `broker` with the certificates it made.
pub fn profile(broker: &Broker) -> Profile {
    let credentials = broker.credentials();
    Profile::new(format!("quire://{}", from_here(broker.address())))
        .authority_pem(credentials.authority_pem)
        .identity_pem(credentials.certificate_pem, credentials.key_pem)
}

/// Writes the profile in a data directory. A failure is no reason to stop: a broker on a full disk serves what it has.
pub fn keep_profile(profile: &Profile, file: &Path) {
    if let Err(error) = profile.save(file) {
        tracing::warn!(%error, "cannot write the client profile in the data directory; the next start tries again");
    }
}

/// Where a client on this machine reaches a broker that listens at `address`, which may stand for all of its addresses.
pub fn from_here(address: SocketAddr) -> SocketAddr {
    let host = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    SocketAddr::new(host, address.port())
}

/// A folder that is removed when dropped.
///
/// # Errors
/// If the system's temporary folder cannot be written.
pub fn temporary_folder() -> Result<tempfile::TempDir, Failure> {
    tempfile::Builder::new().prefix("quire-").tempdir().map_err(|error| {
        Failure::failed(format!("no temporary folder: {}", describe_io(&error)))
            .hint("set TMPDIR to a folder that can be written")
    })
}

/// Why a broker did not start.
pub fn explain_start(error: &StartError) -> Failure {
    let what = match error {
        StartError::DataDirectory(DataDirectoryError::Io { path, source }) => {
            return Failure::folder(path, source).context("cannot use the data directory");
        }
        StartError::Listen { address, source } => {
            format!("the broker cannot listen on {address}: {}", describe_io(source))
        }
        other => format!("the broker did not start: {other}"),
    };
    let next = match error {
        StartError::Listen { source, .. } if source.kind() == io::ErrorKind::AddrInUse => {
            "another process has that port: stop it, or choose another with --listen or --admin"
        }
        StartError::Listen { .. } => "choose an address of this machine with --listen or --admin",
        StartError::DataDirectory(DataDirectoryError::InUse { .. }) => "choose another with --data DIR",
        _ => "for details, start it again with -v",
    };
    Failure::failed(what).hint(next)
}

/// Whether no broker ever ran in a data directory: its path may be mistyped.
pub fn is_new(data: &Path) -> bool {
    !data.join(METADATA).exists()
}

/// `stopping: 2 clients told, 8 partitions synced, clean (41 ms)`
pub fn stopping(report: &ShutdownReport) -> String {
    format!(
        "stopping: {} told, {} synced, {} ({})",
        counted(report.connections as u64, "client"),
        counted(report.partitions as u64, "partition"),
        if report.clean { "clean" } else { "NOT clean: the next start recovers" },
        time::show_took(report.took)
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_last_line_says_what_was_stopped() {
        let report =
            ShutdownReport { connections: 2, partitions: 1, clean: true, took: Duration::from_millis(41) };
        assert_eq!(stopping(&report), "stopping: 2 clients told, 1 partition synced, clean (41 ms)");
    }

    #[test]
    fn a_folder_that_may_not_be_written_is_named_with_a_way_out() {
        let error = DataDirectoryError::Io { path: "/data".into(), source: io::Error::from_raw_os_error(13) };
        let said = explain_start(&StartError::DataDirectory(error)).to_string();
        assert!(said.contains("/data: permission denied\n  run as a user who may write there"), "{said}");
    }

    #[test]
    fn a_taken_port_is_named_with_a_way_out() {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 9440));
        let source = io::Error::from_raw_os_error(98);
        let failure = explain_start(&StartError::Listen { address, source });
        assert_eq!(
            failure.to_string(),
            "error: the broker cannot listen on 127.0.0.1:9440: address already in use\n  \
             another process has that port: stop it, or choose another with --listen or --admin"
        );
    }
}
