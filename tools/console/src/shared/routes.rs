//! Signs browsers in and out, and passes their other requests to their user's router.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::Poll;

use axum::body::{Body, HttpBody};
use axum::extract::{ConnectInfo, DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Form, Router, ServiceExt};
use futures_util::{FutureExt, StreamExt, stream};
use maud::html;
use quire_command::failure::Failure;
use serde::Deserialize;
use tokio::sync::watch;

use super::accounts::{Accounts, Admission, SignInError, USERS_MAX};
use super::connections::Peer;
use super::exposure::Exposure;
use super::log;
use crate::access::{self, Refusal};
use crate::server::{add_security_headers, refuse, split_token};
use crate::session_path::{self, NewSession};
use crate::{assets, site, view};

const SIGN_IN_BYTES_MAX: usize = 64 * 1024;

pub struct Gate {
    pub accounts: Accounts,
    exposure: Exposure,
    cookie_name: String,
}

#[derive(Deserialize)]
struct SignInForm {
    user: String,
    password: String,
    #[serde(default)]
    target: String,
}

impl Gate {
    pub fn new(exposure: Exposure, port: u16, accounts: Accounts) -> Gate {
        // With this prefix, browsers let neither another host of the domain nor a page without TLS set the cookie.
        let prefix = if exposure == Exposure::Loopback { "" } else { "__Host-" };
        Gate { accounts, exposure, cookie_name: format!("{prefix}quire-session-{port}") }
    }

    /// The cookie is `Lax`, so that a link from a chat or an alert opens its page. GET requests change nothing.
    fn cookie(&self, secret: &str) -> String {
        let secure = if self.exposure == Exposure::Loopback { "" } else { "; Secure" };
        format!("{}={secret}; Path=/; HttpOnly; SameSite=Lax{secure}", self.cookie_name)
    }

    fn secret<'a>(&'a self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        access::cookies(headers, &self.cookie_name).last()
    }

    fn admit(&self, headers: &HeaderMap, is_activity: bool) -> Option<Admission> {
        self.accounts.admit(self.secret(headers)?, is_activity)
    }

    fn end_session(&self, headers: &HeaderMap) {
        if let Some((secret, admission)) = self.secret(headers).zip(self.admit(headers, false)) {
            self.accounts.sign_out(secret);
            log(&format!("{} signed out", admission.user));
        }
    }
}

pub fn router(gate: Arc<Gate>) -> Router {
    let to_start = async || Redirect::to("/");
    // With HTTPS the cookie is `Secure`, and its prefix `__Host-` requires the path `/`.
    let is_local = gate.exposure == Exposure::Loopback;
    let router = Router::new()
        .route("/login", post(sign_in).get(to_start).layer(DefaultBodyLimit::max(SIGN_IN_BYTES_MAX)))
        .route("/logout", post(sign_out).get(to_start))
        .route("/session", get(current_user))
        .fallback(serve_as_user)
        .layer(from_fn_with_state(gate.clone(), check_source))
        // The console is healthy without brokers: restarting it would only end the sessions.
        .route("/healthz", get(async || "ok\n"))
        .merge(assets::routes())
        .layer(map_response(add_security_headers))
        .with_state(gate);
    if is_local { session_path::nest(router) } else { router }
}

async fn check_source(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    if let Err(failure) = gate.exposure.check_encryption(headers) {
        return (StatusCode::FORBIDDEN, Html(view::refusal_page(&failure).into_string())).into_response();
    }
    match access::check_origin(request.method(), headers, |origin| {
        gate.exposure.is_own_origin(origin, headers)
    }) {
        Ok(()) => next.run(request).await,
        Err(refusal) => refuse(&refusal, &request),
    }
}

async fn sign_in(
    State(gate): State<Arc<Gate>>,
    ConnectInfo(Peer(peer)): ConnectInfo<Peer>,
    headers: HeaderMap,
    Form(form): Form<SignInForm>,
) -> Response {
    let (user, browser) = (form.user.trim(), gate.exposure.browser_address(peer, &headers));
    let target = local_target(&form.target);
    match gate.accounts.sign_in(user, &form.password, browser).await {
        Ok(secret) => {
            gate.end_session(&headers);
            log(&format!("{user} signed in from {browser}"));
            ([(header::SET_COOKIE, gate.cookie(&secret))], Extension(NewSession), Redirect::to(&target))
                .into_response()
        }
        Err(error) => {
            let (status, message) = report(&error, browser);
            let page = view::password_page(&target, user, view::failure(&Failure::failed(message)));
            let retry_after = match error {
                SignInError::Limited(wait) => Some([(header::RETRY_AFTER, wait.as_secs() + 1)]),
                _ => None,
            };
            (status, retry_after, Html(page.into_string())).into_response()
        }
    }
}

/// Logs a failed sign-in, and returns what a stranger may see of it. The name is not logged, because it may be a mistyped password.
fn report(error: &SignInError, browser: IpAddr) -> (StatusCode, String) {
    let unavailable = StatusCode::SERVICE_UNAVAILABLE;
    match error {
        SignInError::WrongPassword => {
            log(&format!("a sign-in from {browser} had a wrong user name or password"));
            (StatusCode::UNAUTHORIZED, "The user name or the password is wrong.".into())
        }
        SignInError::Limited(wait) => {
            let minutes = wait.as_millis().div_ceil(60_000);
            (
                StatusCode::TOO_MANY_REQUESTS,
                format!("Too many sign-ins have failed. Try again in {minutes} min."),
            )
        }
        SignInError::Busy => {
            (unavailable, "Too many sign-ins are waiting for the cluster. Try again.".into())
        }
        SignInError::Full => {
            (unavailable, format!("This console has reached its limit of {USERS_MAX} users."))
        }
        SignInError::Cluster(failure) => {
            log(&format!("a sign-in from {browser} failed: {failure}"));
            (unavailable, "The console cannot connect to the cluster. Its log has the cause.".into())
        }
    }
}

async fn sign_out(State(gate): State<Arc<Gate>>, headers: HeaderMap) -> Response {
    gate.end_session(&headers);
    ([(header::SET_COOKIE, gate.cookie("") + "; Max-Age=0")], Redirect::to("/")).into_response()
}

async fn current_user(State(gate): State<Arc<Gate>>, headers: HeaderMap) -> Result<String, StatusCode> {
    gate.admit(&headers, false).map(|admission| admission.user).ok_or(StatusCode::UNAUTHORIZED)
}

async fn serve_as_user(State(gate): State<Arc<Gate>>, request: Request) -> Response {
    // An unattended page reopens its stream by itself.
    let is_activity = access::header_text(request.headers(), "accept") != Some("text/event-stream");
    let Some(Admission { router, alive, .. }) = gate.admit(request.headers(), is_activity) else {
        return ask_to_sign_in(&gate, &request);
    };
    if gate.accounts.options.is_read_only && !request.method().is_safe() {
        return refuse(&Refusal::ReadOnly, &request);
    }
    let Ok(response) = call(router, request.map(|body| end_with_session(body, alive.clone()))).await;
    response.map(|body| if body.size_hint().exact().is_some() { body } else { end_with_session(body, alive) })
}

/// A router is always ready.
fn call<S: ServiceExt<Request, Response = Response, Error = Infallible>>(
    mut router: S,
    request: Request,
) -> S::Future {
    router.call(request)
}

/// Ends a body with an error, so that a browser does not keep part of a download as the whole.
fn end_with_session(body: Body, mut alive: watch::Receiver<()>) -> Body {
    let mut chunks = body.into_data_stream();
    let mut ended = async move { alive.changed().await }.boxed().fuse();
    Body::from_stream(stream::poll_fn(move |context| match ended.poll_unpin(context) {
        Poll::Ready(_) => Poll::Ready(Some(Err(axum::Error::new("the session has ended")))),
        Poll::Pending => chunks.poll_next_unpin(context),
    }))
}

fn ask_to_sign_in(gate: &Gate, request: &Request) -> Response {
    if site::is_for_fragment(request) {
        return (StatusCode::UNAUTHORIZED, [("hx-refresh", "true")]).into_response();
    }
    let target = if request.method().is_safe() { split_token(request.uri()).1 } else { "/".into() };
    let notice = html! { @if gate.secret(request.headers()).is_some() { p.notice role="status" { "Your session has ended." } } };
    (StatusCode::UNAUTHORIZED, Html(view::password_page(&target, "", notice).into_string())).into_response()
}

/// Reduces an address to a path of this console.
fn local_target(address: &str) -> String {
    let uri = address.parse::<Uri>().ok().filter(|_| address.bytes().all(|byte| byte.is_ascii_graphic()));
    split_token(&uri.unwrap_or_default()).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sign_in_never_leads_to_another_host() {
        for (address, target) in [
            ("/group?name=a%26b", "/group?name=a%26b"),
            ("", "/"),
            ("https://example.com/a", "/a"),
            ("/\\/example.com", "/example.com"),
            ("/\t/example.com", "/"),
            ("/a\r\nb: c", "/"),
        ] {
            assert_eq!(local_target(address), target);
        }
    }
}
