//! Errors of starting a broker and of creating a join token.

use std::io;
use std::net::SocketAddr;

use quire_cluster::cluster::{BootstrapError, ClusterError};
use quire_cluster::raft::standalone::ConversionError;
use quire_node::identity::DataDirectoryError;
use quire_node::tls::certificates::CertificatesError;
use quire_node::tls::issuers::TlsError;

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The builder has no data directory.
    #[error("no data directory was given")]
    NoDataDirectory,
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDirectory(#[from] DataDirectoryError),
    /// The certificates cannot be read or created.
    #[error(transparent)]
    Certificates(#[from] CertificatesError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// An address cannot be bound.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The I/O error that caused the failure.
        source: io::Error,
    },
    /// The metadata of an earlier version cannot be read.
    #[error(transparent)]
    Metadata(#[from] ConversionError),
    /// The broker could not found, join or rejoin its cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The operating system cannot create more threads.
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

/// The cluster could not store a new join token.
#[derive(Debug, thiserror::Error)]
#[error("the cluster cannot keep a token now: {0}")]
pub struct TokenError(pub(super) String);
