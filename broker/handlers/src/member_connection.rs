//! Reports the end of a client's connection to the coordinators, if members have sent heartbeats with a grace over it.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quire_engine::group::request::{ConnectionId, Grace};

use super::caller::Caller;

static NEXT_ID: AtomicU64 = AtomicU64::new(0);

/// The coordinators' name for one connection. The connection gets it with the first heartbeat that has a grace.
#[derive(Default)]
pub struct MemberConnection(OnceLock<ConnectionId>);

impl MemberConnection {
    pub fn grace(&self, duration: Duration) -> Grace {
        let connection = *self.0.get_or_init(|| ConnectionId(NEXT_ID.fetch_add(1, Ordering::Relaxed)));
        Grace { connection, duration }
    }

    /// Starts the grace of the connection's members. It can be repeated.
    pub async fn report_closed(&self, caller: &Caller) {
        let Some(id) = self.0.get() else { return };
        // A broker that stops closes the connections of live members.
        if !caller.context.stopping.is_requested() {
            caller.context.features.coordinators.report_disconnected(&caller.principal, *id).await;
        }
    }
}
