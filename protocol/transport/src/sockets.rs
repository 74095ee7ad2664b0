//! The source of UDP sockets: the operating system, or a test's network.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::AsyncUdpSocket;

type BindFn = dyn Fn(SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> + Send + Sync;

/// Binds UDP sockets. Default: the operating system's.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct Sockets(Option<Arc<BindFn>>);

impl Sockets {
    /// Uses `bind` to create sockets. Port 0 means a free port, and an unspecified address the host's own.
    pub fn new(
        bind: impl Fn(SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> + Send + Sync + 'static,
    ) -> Sockets {
        Sockets(Some(Arc::new(bind)))
    }

    /// Returns whether the operating system's sockets are used. A test's network carries no TCP.
    pub fn are_of_system(&self) -> bool {
        self.0.is_none()
    }

    /// Binds a socket with the custom binder; `None` if the operating system's sockets are used.
    pub fn bind(&self, address: SocketAddr) -> Option<io::Result<Arc<dyn AsyncUdpSocket>>> {
        self.0.as_ref().map(|bind| bind(address))
    }
}

impl PartialEq for Sockets {
    fn eq(&self, other: &Sockets) -> bool {
        match (&self.0, &other.0) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

impl Eq for Sockets {}

impl fmt::Debug for Sockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() { "Sockets(given)" } else { "Sockets(system)" })
    }
}
