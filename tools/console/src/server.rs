//! The HTTP server of one person's console, which applies [`Access`]. A shared console uses the same headers and refusals.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{Html, IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use quire_client::Client;
use quire_command::advice;
use quire_command::failure::Failure;
use quire_protocol::sync::lock;
use tokio::sync::watch;

use crate::access::{Access, Refusal, Secrets};
use crate::context::{Context, SignIn};
use crate::listener::Listener;
use crate::session_path::{self, NewSession};
use crate::site::{self, is_for_fragment};
use crate::{Options, assets, view};

/// The size of a form. A percent-encoded value takes up to five times its size in a confirmation.
pub(crate) const FORM_BYTES_MAX: usize = 8 * 1024 * 1024;

const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'; object-src 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    // With `no-referrer`, browsers would send `Origin: null` for the console's own forms.
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];

/// A console that listens, but does not serve yet.
pub struct Console {
    listener: Listener,
    options: Options,
    gate: Arc<Gate>,
}

/// The state of the middleware that admits requests.
struct Gate {
    access: Mutex<Access>,
    /// The address that links name.
    address: SocketAddr,
    /// Reports the link with the next token after each sign-in.
    next_link: watch::Sender<String>,
}

/// Ends the work that axum and the jobs have spawned, which would otherwise reconnect a closed client.
struct CloseOnDrop(Arc<Context>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Console {
    /// Starts listening.
    ///
    /// # Errors
    /// If the address is not available.
    pub async fn bind(options: Options) -> Result<Console, Failure> {
        let (listener, address) = Listener::bind(options.listen).await?;
        let access = Mutex::new(Access::new(&options, address.port(), random_secret()));
        let gate = Arc::new(Gate { access, address, next_link: watch::Sender::default() });
        Ok(Console { listener, options, gate })
    }

    /// Returns the link that signs in one browser.
    pub fn link(&self) -> String {
        self.gate.link()
    }

    /// Returns [`Options::scratch_topics`].
    pub fn scratch_topics(&self) -> Arc<Mutex<Vec<String>>> {
        self.options.scratch_topics.clone()
    }

    /// Returns once a browser has connected, so that the caller can create the client only then.
    pub async fn wait_for_connection(&mut self) {
        self.listener.wait_for_connection().await;
    }

    /// Serves until the future is dropped, which also ends all streams and jobs. After each sign-in, calls `on_next_link` with
    /// the link for a further browser.
    pub async fn serve(self, client: Client, on_next_link: impl Fn(&str)) {
        let context = Context::new(client, self.options, SignIn::Link);
        let _close = CloseOnDrop(context.clone());
        let mut next_link = self.gate.next_link.subscribe();
        let router = site::router(context)
            .layer(from_fn_with_state(self.gate, admit))
            .layer(map_response(add_security_headers));
        let router = session_path::nest(router);
        let report_links = async {
            while next_link.changed().await.is_ok() {
                on_next_link(&next_link.borrow_and_update());
            }
        };
        drop(tokio::join!(axum::serve(self.listener, router).into_future(), report_links));
    }
}

impl Gate {
    fn access(&self) -> MutexGuard<'_, Access> {
        lock(&self.access)
    }

    fn link(&self) -> String {
        format!("http://{}/?token={}", self.address, self.access().token())
    }

    /// Returns the response to a request that does not reach the router.
    fn intercept(&self, request: &Request) -> Option<Response> {
        let method = request.method();
        let headers = request.headers();
        let uri = request.uri();
        if let Err(refusal) = self.access().check_source(method, headers) {
            return Some(refuse(&refusal, request));
        }
        // The sign-in page needs the style sheet.
        if assets::contains(uri.path()) {
            return None;
        }
        let session = self.access().check_session(method, headers);
        let (token, target) = split_token(uri);
        match (session, token) {
            (Ok(()), None) => None,
            (Ok(()), Some(_)) => Some(Html(view::forward_page(&target).into_string()).into_response()),
            (Err(Refusal::NotSignedIn), Some(token)) if method == "GET" => {
                Some(self.sign_in(&token, &target).unwrap_or_else(|| refuse(&Refusal::NotSignedIn, request)))
            }
            (Err(refusal), _) => Some(refuse(&refusal, request)),
        }
    }

    /// Forwards with a page instead of a redirect, on which browsers would omit a strict cookie if another site linked here.
    fn sign_in(&self, token: &str, target: &str) -> Option<Response> {
        let secrets = Secrets { session: random_secret(), next_token: random_secret() };
        let cookie = self.access().sign_in(token, secrets)?;
        self.next_link.send_replace(self.link());
        let page = Html(view::forward_page(target).into_string());
        Some(([(header::SET_COOKIE, cookie)], Extension(NewSession), page).into_response())
    }
}

async fn admit(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    match gate.intercept(&request) {
        Some(response) => response,
        None => next.run(request).await,
    }
}

pub(crate) fn refuse(refusal: &Refusal, request: &Request) -> Response {
    let (status, failure) = match refusal {
        Refusal::NotSignedIn if !is_for_fragment(request) => {
            let (token, target) = split_token(request.uri());
            let page = view::sign_in_page(&target, token.is_some());
            return (StatusCode::UNAUTHORIZED, Html(page.into_string())).into_response();
        }
        Refusal::NotSignedIn => (
            StatusCode::UNAUTHORIZED,
            Failure::failed("this browser is no longer signed in")
                .hint("open the link that the console printed last"),
        ),
        Refusal::UnknownHost(host) => (
            StatusCode::MISDIRECTED_REQUEST,
            Failure::failed(format!("the console does not serve the host \"{host}\"")).hint(format!(
                "use localhost or an IP address, or start it with: {}",
                advice!("console --allow-host NAME")
            )),
        ),
        Refusal::ForeignOrigin => {
            (StatusCode::FORBIDDEN, Failure::failed("the request does not come from a page of this console"))
        }
        Refusal::ReadOnly => {
            (StatusCode::FORBIDDEN, Failure::failed("this console was started with --read-only"))
        }
    };
    (status, Html(view::failure(&failure).into_string())).into_response()
}

/// Separates the parameter `token` from the rest of an address. The token may also be a pasted link.
pub(crate) fn split_token(uri: &Uri) -> (Option<String>, String) {
    let query = uri.query().unwrap_or_default();
    let (tokens, rest): (Vec<_>, Vec<_>) = query.split('&').partition(|pair| pair.starts_with("token="));
    let token =
        tokens.last().and_then(|pair| serde_urlencoded::from_str::<Vec<(String, String)>>(pair).ok()?.pop());
    let token = token.and_then(|(_, text)| Some(text.trim().rsplit('=').next()?.to_owned()));
    // Browsers read `//name` and `/\name` as another host.
    let path = uri.path().trim_start_matches(['/', '\\']);
    let rest = rest.join("&");
    (token, if rest.is_empty() { format!("/{path}") } else { format!("/{path}?{rest}") })
}

pub(crate) async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

pub(crate) fn random_secret() -> String {
    let mut bytes = [0; 18];
    aws_lc_rs::rand::fill(&mut bytes).expect("the system provides random bytes");
    URL_SAFE_NO_PAD.encode(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_removed_from_the_address_which_stays_on_this_host() {
        for (address, token, target) in [
            ("/", None, "/"),
            ("/?token=abc", Some("abc"), "/"),
            ("/group?name=a%26b&token=abc&x=1", Some("abc"), "/group?name=a%26b&x=1"),
            ("/topics?token=+http%3A%2F%2Flocalhost%3A1%2F%3Ftoken%3Dabc+", Some("abc"), "/topics"),
            ("//other.example/?token=abc", Some("abc"), "/other.example/"),
            ("/\\other.example?token=abc", Some("abc"), "/other.example"),
        ] {
            let uri = address.parse().expect("an address");
            assert_eq!(split_token(&uri), (token.map(str::to_owned), target.to_owned()), "{address}");
        }
    }
}
