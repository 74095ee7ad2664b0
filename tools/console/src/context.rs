//! The state that all requests of one user share. A shared console has one for each user, so users share no samples and no jobs.

use std::sync::Arc;

use quire_client::Client;
use tokio::sync::watch;

use crate::Options;
use crate::jobs::Jobs;
use crate::monitor::Monitor;

/// Handlers receive this as `State<Arc<Context>>`.
pub struct Context {
    pub client: Client,
    pub options: Options,
    pub sign_in: SignIn,
    pub jobs: Jobs,
    pub monitor: Monitor,
    is_closed: watch::Sender<bool>,
}

/// How browsers sign in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignIn {
    Link,
    Password,
}

impl Context {
    pub fn new(client: Client, options: Options, sign_in: SignIn) -> Arc<Context> {
        let monitor = Monitor::new(&client);
        Arc::new(Context {
            client,
            options,
            sign_in,
            jobs: Jobs::default(),
            monitor,
            is_closed: watch::Sender::default(),
        })
    }

    /// Ends all streams, jobs and sampling.
    pub fn close(&self) {
        self.is_closed.send_replace(true);
        self.jobs.abort_all();
        self.monitor.stop();
    }

    pub fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }

    /// Returns a future that completes when the console has stopped serving this user.
    pub fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut is_closed = self.is_closed.subscribe();
        async move { drop(is_closed.wait_for(|is_closed| *is_closed).await) }
    }

    /// Whether pages offer forms and buttons that change the cluster.
    pub fn allows_changes(&self) -> bool {
        !self.options.is_read_only
    }
}

/// The routes of one page.
pub type Routes = axum::Router<Arc<Context>>;
