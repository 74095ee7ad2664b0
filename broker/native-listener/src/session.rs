//! State shared by the streams of one connection.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use quire_base::budget::Account;
use quire_handlers::caller::Caller;
use quire_handlers::login::Login;
use quire_handlers::member_connection::MemberConnection;
use quire_handlers::throttle::{self, ConnectionPermit, Throttle};
use quire_node::shutdown::{ActiveGuard, BUILT_IN_CONSOLE_NAME};
use quire_protocol::quota::QuotaKind;
use quire_protocol::rpc::control::HelloRequest;
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, limits};
use quire_shard::error::RequestError;
use quire_transport::Connection;
use tokio::sync::{Mutex, Semaphore};

use super::permits::StreamPermits;

pub(super) struct Session {
    pub(super) caller: Caller,
    pub(super) connection: Connection,
    pub(super) members: MemberConnection,
    pub(super) permits: StreamPermits,
    /// One permit for each control request that is being served.
    pub(super) requests: Semaphore,
    /// Bounds the connection's control message bytes, so they never wait for each other in `rpc_memory`.
    pub(super) rpc_bytes: Semaphore,
    pub(super) rpc_memory: Account,
    /// Holds the client's newest certificate.
    pub(super) login: Mutex<Login>,
    admitted: OnceLock<AdmittedClient>,
    /// Counts the connection in a shutdown's report.
    counted: std::sync::Mutex<Option<ActiveGuard>>,
    hello_done: AtomicBool,
}

/// The client as its first hello describes it.
struct AdmittedClient {
    client_id: String,
    _permit: ConnectionPermit,
}

impl Session {
    pub(super) fn new(caller: Caller, login: Login, connection: Connection) -> Session {
        Session {
            requests: Semaphore::new(limits::RPC_CONNECTION_REQUESTS),
            rpc_bytes: Semaphore::new(limits::RPC_CONNECTION_BYTES),
            rpc_memory: caller.context.memory.rpc.open_account(&caller.principal),
            caller,
            login: Mutex::new(login),
            connection,
            members: MemberConnection::default(),
            permits: StreamPermits::new(),
            admitted: OnceLock::new(),
            counted: std::sync::Mutex::new(None),
            hello_done: AtomicBool::new(false),
        }
    }

    /// Fails once the client's certificate or password is revoked.
    pub(super) async fn check_login(&self) -> Result<(), RequestError> {
        let login = self.login.lock().await;
        match login.is_valid(&self.caller.image()) {
            true => Ok(()),
            false => Err(RequestError::new(ErrorCode::NotAuthorized, login.revocation_message())),
        }
    }

    /// Counts the connection against its quota at its first hello. Fails if it exceeds that.
    pub(super) fn admit(&self, hello: &HelloRequest) -> Result<(), RequestError> {
        if self.admitted.get().is_none() {
            let client_id = throttle::sanitize_client_id(hello.client_name.as_bytes());
            let _permit = throttle::admit_connection(&self.caller, &client_id)?;
            if client_id != BUILT_IN_CONSOLE_NAME {
                *lock(&self.counted) = Some(self.caller.context.client_connections.enter());
            }
            let _ = self.admitted.set(AdmittedClient { client_id, _permit });
        }
        Ok(())
    }

    /// Ends the count of a closed connection at once, because its requests can keep the session for longer.
    pub(super) fn stop_counting(&self) {
        *lock(&self.counted) = None;
    }

    /// Returns a throttle for a new stream.
    pub(super) fn create_throttle(&self, kind: QuotaKind) -> Throttle {
        Throttle::new(&self.caller, kind, self.admitted.get().map_or("", |client| &client.client_id))
    }

    /// Marks the hello exchange as done, which enables all other requests.
    pub(super) fn finish_hello(&self) {
        if let Some(first) = self.permits.raise_after_hello() {
            self.connection.set_streams_max(first);
        }
        self.hello_done.store(true, Ordering::Release);
    }

    pub(super) fn has_hello(&self) -> bool {
        self.hello_done.load(Ordering::Acquire)
    }
}
