//! The state that all requests share.

use std::sync::Arc;

use quire_client::Client;

use crate::Options;
use crate::jobs::Jobs;

/// Handlers receive this as `State<Arc<Context>>`.
pub struct Context {
    pub client: Client,
    pub options: Options,
    pub jobs: Jobs,
}

impl Context {
    pub fn new(client: Client, options: Options) -> Arc<Context> {
        Arc::new(Context { client, options, jobs: Jobs::default() })
    }

    /// Whether pages offer forms and buttons that change the cluster.
    pub fn allows_changes(&self) -> bool {
        !self.options.is_read_only
    }
}

/// The routes of one page.
pub type Routes = axum::Router<Arc<Context>>;
