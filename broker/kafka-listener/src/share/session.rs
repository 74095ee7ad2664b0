//! The share sessions of a listener, and their epochs.
//!
//! A session ends with the connection that opened it, which releases its records. As in Kafka, other connections can use it
//! meanwhile, but here only those of the same user. franz-go 1.21.0 acknowledges on a second connection.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use quire_handlers::caller::Caller;
use quire_handlers::share::{self, ShareSession};
use quire_protocol::ErrorCode;
use quire_protocol::sync::lock;
use quire_shard::error::RequestError;

use super::codec::SessionRequest;
use crate::client::FetchInterrupt;
use crate::errors::{self, Failure, RequestKind};

pub(super) const OPENING_EPOCH: i32 = 0;
pub(super) const CLOSING_EPOCH: i32 = -1;

#[derive(Default)]
pub(crate) struct ShareSessions {
    table: Mutex<SessionTable>,
    next_connection: AtomicU64,
}

/// One connection's access to the sessions. Dropping it closes those that it opened.
pub(crate) struct ConnectionSessions {
    sessions: Arc<ShareSessions>,
    connection: u64,
}

/// Identifies a session whose group the user may read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct SessionKey {
    principal: String,
    group: String,
    member: String,
}

/// Serves one request at a time. Its records are released once it has left the table and its last request has ended.
pub(super) struct OpenSession {
    session: tokio::sync::Mutex<ShareSession>,
    /// Set while a request of another connection waits for the session.
    pub(super) interrupt: FetchInterrupt,
}

#[derive(Default)]
struct SessionTable {
    entries: HashMap<SessionKey, SessionEntry>,
    by_connection: HashMap<u64, BTreeSet<SessionKey>>,
}

struct SessionEntry {
    connection: u64,
    next_epoch: i32,
    session: Arc<OpenSession>,
}

impl SessionKey {
    pub(super) fn authorize(caller: &Caller, request: &SessionRequest) -> Result<SessionKey, Failure> {
        let missing = |what| Failure::new(errors::INVALID_REQUEST, format!("the request has no {what} id"));
        let group = request.group.as_deref().ok_or_else(|| missing("group"))?;
        share::check_group(caller, group).map_err(session_failure)?;
        let member =
            request.member.as_deref().filter(|id| !id.is_empty()).ok_or_else(|| missing("member"))?;
        Ok(SessionKey {
            principal: caller.principal.clone(),
            group: group.to_owned(),
            member: member.to_owned(),
        })
    }
}

impl ConnectionSessions {
    pub(crate) fn new(sessions: &Arc<ShareSessions>) -> ConnectionSessions {
        let connection = sessions.next_connection.fetch_add(1, Ordering::Relaxed);
        ConnectionSessions { sessions: Arc::clone(sessions), connection }
    }

    /// Opens a session. If the member has one already, this connection takes it over with its records.
    pub(super) fn open(&self, caller: &Caller, key: &SessionKey) -> Result<Arc<OpenSession>, Failure> {
        let mut table = self.lock_table();
        let session = match table.remove(key) {
            Some(session) => session,
            None => {
                let session =
                    share::open_session(caller, &key.group, &key.member).map_err(session_failure)?;
                Arc::new(OpenSession { session: session.into(), interrupt: FetchInterrupt::default() })
            }
        };
        let entry =
            SessionEntry { connection: self.connection, next_epoch: 1, session: Arc::clone(&session) };
        table.entries.insert(key.clone(), entry);
        table.by_connection.entry(self.connection).or_default().insert(key.clone());
        Ok(session)
    }

    /// Returns the session for its next or its closing request. A wrong epoch changes nothing.
    pub(super) fn resume(&self, key: &SessionKey, epoch: i32) -> Result<Arc<OpenSession>, Failure> {
        let not_found = || {
            Failure::new(errors::SHARE_SESSION_NOT_FOUND, "the member has no share session on this broker")
        };
        if epoch == CLOSING_EPOCH {
            return self.close(key).ok_or_else(not_found);
        }
        let mut table = self.lock_table();
        let entry = table.entries.get_mut(key).ok_or_else(not_found)?;
        if epoch != entry.next_epoch {
            let message = format!("the share session expects epoch {}, not {epoch}", entry.next_epoch);
            return Err(Failure::new(errors::INVALID_SHARE_SESSION_EPOCH, message));
        }
        entry.next_epoch = epoch.checked_add(1).unwrap_or(1);
        Ok(Arc::clone(&entry.session))
    }

    pub(super) fn close(&self, key: &SessionKey) -> Option<Arc<OpenSession>> {
        self.lock_table().remove(key)
    }

    fn lock_table(&self) -> MutexGuard<'_, SessionTable> {
        lock(&self.sessions.table)
    }
}

impl Drop for ConnectionSessions {
    fn drop(&mut self) {
        let mut table = self.lock_table();
        let keys = table.by_connection.remove(&self.connection).unwrap_or_default();
        let closed: Vec<_> = keys.iter().map(|key| table.entries.remove(key)).collect();
        // Other connections must not wait while the records are released.
        drop(table);
        drop(closed);
    }
}

impl OpenSession {
    /// Ends the wait of a fetch that has the session, so that no acknowledgement waits for records.
    pub(super) async fn lock(&self) -> tokio::sync::MutexGuard<'_, ShareSession> {
        self.interrupt.set(true);
        let session = self.session.lock().await;
        self.interrupt.set(false);
        session
    }
}

impl SessionTable {
    fn remove(&mut self, key: &SessionKey) -> Option<Arc<OpenSession>> {
        let entry = self.entries.remove(key)?;
        self.by_connection.entry(entry.connection).and_modify(|keys| _ = keys.remove(key));
        Some(entry.session)
    }
}

pub(super) fn session_failure(error: RequestError) -> Failure {
    let code = match error.code {
        ErrorCode::LimitExceeded | ErrorCode::MemoryFull => errors::SHARE_SESSION_LIMIT_REACHED,
        ErrorCode::InvalidRequest => errors::INVALID_REQUEST,
        code => errors::error_code(code, RequestKind::Group),
    };
    Failure::new(code, error.message)
}
