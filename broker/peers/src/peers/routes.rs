//! Routes the requests of other brokers to the features that have registered them.
//!
//! A request that has no handler yet fails with `UNAVAILABLE`, so that callers repeat it. `INVALID_REQUEST` means that this
//! release has no such request.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::{RecvStream, SendStream};
use quire_protocol::advice::Sentence;
use quire_protocol::rpc::peer::{Failure, request, response};
use quire_protocol::{BrokerId, ErrorCode};

use super::{Peers, PeersInner};

type RequestHandler =
    Arc<dyn Fn(BrokerId, request::Body) -> BoxFuture<'static, response::Body> + Send + Sync>;
type StreamHandler =
    Arc<dyn Fn(BrokerId, u64, SendStream, RecvStream) -> BoxFuture<'static, ()> + Send + Sync>;

#[derive(Default)]
pub(super) struct Routes {
    pub(super) is_serving: bool,
    requests: HashMap<Discriminant<request::Body>, RequestHandler>,
    pub(super) replicate: Option<StreamHandler>,
}

/// The variant of [`request::Body`] that holds an `R`.
pub struct RequestKind<R> {
    pub wrap: fn(R) -> request::Body,
    pub extract: fn(request::Body) -> R,
}

/// Returns the [`RequestKind`] with this name.
#[macro_export]
macro_rules! request_kind {
    ($variant:ident) => {
        $crate::peers::RequestKind {
            wrap: quire_protocol::rpc::peer::request::Body::$variant,
            extract: |body| match body {
                quire_protocol::rpc::peer::request::Body::$variant(request) => request,
                _ => unreachable!("requests are routed by their variant"),
            },
        }
    };
}
pub use request_kind;

impl Peers {
    /// Serves one kind of request from now on. `respond` gets a clone of `state`, the authenticated sender, and its untrusted request.
    /// It runs on the runtime of the connection, so slow work must move off the control runtime.
    pub fn register<S, R, F>(&self, kind: RequestKind<R>, state: S, respond: fn(S, BrokerId, R) -> F)
    where
        S: Clone + Send + Sync + 'static,
        R: Default + 'static,
        F: Future<Output = response::Body> + Send + 'static,
    {
        let variant = discriminant(&(kind.wrap)(R::default()));
        let handler = move |from, body| respond(state.clone(), from, (kind.extract)(body)).boxed();
        let before = self.shared.routes().requests.insert(variant, Arc::new(handler));
        assert!(before.is_none(), "a request has one handler");
    }

    /// Serves replicate streams from now on, after their prefix was read. `serve` gets the caller and the features in its hello.
    /// A stream ends with its future.
    pub(crate) fn register_replicate_streams<F: Future<Output = ()> + Send + 'static>(
        &self,
        serve: impl Fn(BrokerId, u64, SendStream, RecvStream) -> F + Send + Sync + 'static,
    ) {
        self.shared.routes().replicate =
            Some(Arc::new(move |from, features, send, recv| serve(from, features, send, recv).boxed()));
    }
}

impl PeersInner {
    pub(super) async fn respond(&self, from: BrokerId, request: request::Body) -> response::Body {
        let handler = self.routes().requests.get(&discriminant(&request)).cloned();
        match handler {
            Some(handler) => handler(from, request).await,
            None => failure(ErrorCode::Unavailable, "the broker is starting"),
        }
    }
}

/// Returns the response for a request that has failed.
pub fn failure(code: ErrorCode, message: impl Into<Sentence>) -> response::Body {
    response::Body::Failure(Failure::new(code, message))
}
