//! Runs a broker in this process, for `dev`, `demo` and `broker`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use quire_broker::{Broker, Builder, DataDirectoryError, ShutdownReport, StartError};
use quire_client::Profile;
use quire_command::failure::{Failure, describe_io};
use quire_command::output::{self, counted};
use quire_command::signals::StopSignals;
use quire_command::time;

pub use quire_command::local::{ADMIN_PORT, CLIENT_PROFILE, is_new_data_dir, temporary_folder};

/// Starts a broker. Returns `None` if a stop signal comes first; log recovery is then left to the next start.
///
/// # Errors
/// If the broker fails to start.
pub async fn start(
    starting: impl Future<Output = Result<Broker, StartError>> + Send + 'static,
    stop: &mut StopSignals,
) -> Result<Option<Broker>, Failure> {
    // A separate task, so that a blocked start cannot delay the signal.
    let mut starting = tokio::spawn(starting);
    tokio::select! {
        started = &mut starting => match started {
            Ok(started) => started.map(Some).map_err(|error| start_failure(&error)),
            Err(error) => Err(Failure::failed(format!("the broker did not start: {error}"))),
        },
        () = stop.stop() => {
            starting.abort();
            output::note("stopped before it was ready");
            Ok(None)
        }
    }
}

/// Starts a broker in an empty temporary folder. Signals do not abort this short start, because its threads
/// would write into the folder while it is removed.
///
/// # Errors
/// If the broker fails to start.
pub async fn start_temporary(builder: Builder) -> Result<Broker, Failure> {
    builder.start().await.map_err(|error| start_failure(&error))
}

/// Returns a profile with the address and credentials of `broker`.
pub fn profile(broker: &Broker) -> Profile {
    let credentials = broker.credentials();
    Profile::new(format!("quire://{}", connect_address(broker.address())))
        .authority_pem(credentials.authority_pem)
        .identity_pem(credentials.certificate_pem, credentials.key_pem)
}

/// Saves the profile. A failure is only logged, so that a broker with a full disk still serves reads.
pub fn save_profile(profile: &Profile, file: &Path) {
    if let Err(error) = quire_command::choice::with_stored_transport(profile.clone(), file).save(file) {
        tracing::warn!(%error, "cannot write the client profile in the data directory; the next start tries again");
    }
}

/// Replaces a wildcard listen address with loopback.
pub fn connect_address(address: SocketAddr) -> SocketAddr {
    let host = match address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        host => host,
    };
    SocketAddr::new(host, address.port())
}

/// Converts a start error to a failure with a hint.
pub fn start_failure(error: &StartError) -> Failure {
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

/// `stopping: 2 clients told, 8 partitions synced, clean (41 ms)`
pub fn format_shutdown(report: &ShutdownReport) -> String {
    format!(
        "stopping: {} told, {} synced, {} ({})",
        counted(report.connections as u64, "client"),
        counted(report.partitions as u64, "partition"),
        if report.clean { "clean" } else { "NOT clean: the next start recovers" },
        time::format_elapsed(report.took)
    )
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn formats_shutdown_summary() {
        let report =
            ShutdownReport { connections: 2, partitions: 1, clean: true, took: Duration::from_millis(41) };
        assert_eq!(format_shutdown(&report), "stopping: 2 clients told, 1 partition synced, clean (41 ms)");
    }

    #[test]
    fn unwritable_folder_error_has_hint() {
        let error = DataDirectoryError::Io { path: "/data".into(), source: io::Error::from_raw_os_error(13) };
        let message = start_failure(&StartError::DataDirectory(error)).to_string();
        assert!(
            message.contains("/data: permission denied\n  run as a user who may write there"),
            "{message}"
        );
    }

    #[test]
    fn port_in_use_error_has_hint() {
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 9440));
        let source = io::Error::from_raw_os_error(98);
        let failure = start_failure(&StartError::Listen { address, source });
        assert_eq!(
            failure.to_string(),
            "error: the broker cannot listen on 127.0.0.1:9440: address already in use\n  \
             another process has that port: stop it, or choose another with --listen or --admin"
        );
    }
}
