//! Congestion control. CUBIC treats every lost packet as congestion, so it barely uses a long path that loses packets at random. Both
//! transports depart from it only on such a path.

#[cfg(target_os = "linux")]
mod kernel;
mod quic;
mod tcp;

use std::sync::LazyLock;
use std::time::Duration;

pub(crate) use quic::controller_factory;
pub use tcp::AdaptiveTcpStream;

/// A path with a shorter round trip is a LAN. Its losses come from full buffers, and CUBIC recovers from them quickly.
const LONG_PATH_RTT_MIN: Duration = Duration::from_millis(1);

/// The congestion control of everything that this process sends. Like the kernel's setting, it belongs to the host's network, so one
/// environment variable serves brokers, commands and programs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CongestionControl {
    /// Tolerates random loss on long paths.
    #[default]
    Auto,
    /// CUBIC on every path.
    Cubic,
    /// BBR for TCP on every path. QUIC keeps the default.
    Bbr,
}

impl CongestionControl {
    /// Reads `QUIRE_CONGESTION_CONTROL`.
    ///
    /// # Errors
    /// If the value is unknown. Connections then use the default.
    pub fn from_env() -> Result<CongestionControl, &'static str> {
        let value = std::env::var_os("QUIRE_CONGESTION_CONTROL").unwrap_or_default();
        match value.to_string_lossy().trim().to_ascii_lowercase().as_str() {
            "" | "auto" => Ok(CongestionControl::Auto),
            "cubic" => Ok(CongestionControl::Cubic),
            "bbr" => Ok(CongestionControl::Bbr),
            _ => Err("QUIRE_CONGESTION_CONTROL must be auto, cubic or bbr"),
        }
    }
}

static CHOSEN: LazyLock<CongestionControl> = LazyLock::new(|| {
    CongestionControl::from_env()
        .inspect_err(|error| tracing::warn!("{error}; using auto"))
        .unwrap_or_default()
});

#[derive(Debug, PartialEq, Eq)]
struct PathStatistics {
    rtt_min: Duration,
    retransmissions: u32,
}

#[cfg(not(target_os = "linux"))]
mod kernel {
    use std::io;

    use tokio::net::TcpStream;

    pub(super) fn set_algorithm(_: &TcpStream, _: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn path_statistics(_: &TcpStream) -> io::Result<super::PathStatistics> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
