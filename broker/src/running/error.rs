//! Why a broker does not start, or gives no token.

use std::io;
use std::net::SocketAddr;

use crate::cluster::{BootstrapError, ClusterError};
use crate::controller::raft::standalone::ConversionError;
use crate::identity::DataDirectoryError;
use crate::tls::certificates::CertificatesError;
use crate::tls::issuers::TlsError;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The builder was not given one.
    #[error("no data directory was given")]
    NoDataDirectory,
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// The certificates cannot be read or made.
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An address cannot be listened on.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Which.
        address: SocketAddr,
        /// Why.
        source: io::Error,
    },
    /// The metadata of an earlier version cannot be read.
    #[error(transparent)]
    Metadata(#[from] ConversionError),
    /// The broker could not become, or be, one of a cluster's.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The operating system gives no more threads.
    #[error("cannot start the broker's threads: {0}")]
    Threads(io::Error),
}

impl From<BootstrapError> for StartError {
    fn from(error: BootstrapError) -> StartError {
        match error {
            BootstrapError::DataDirectory(error) => error.into(),
            BootstrapError::Certificates(error) => error.into(),
            BootstrapError::Conversion(error) => error.into(),
            BootstrapError::Cluster(error) => error.into(),
            BootstrapError::Tls(error) => error.into(),
            BootstrapError::Listen { address, source } => StartError::Listen { address, source },
        }
    }
}

/// Why there is no join token.
#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    /// Earlier versions gave no token for a standalone broker. It is not returned any more.
    #[error("this broker is in no cluster")]
    Alone,
    /// The cluster does not keep it.
    #[error("the cluster cannot keep a token now: {0}")]
    NotKept(String),
}
