//! Serves each session under a random path, `/s/RANDOM/`, and limits its cookie to that path.
//!
//! Browsers send a host's cookies to all of its ports (RFC 6265, section 8.5). With `Path=/`, any other server on `localhost` would
//! receive the session. Only the browser that signs in learns the path, and the path alone admits nobody.
//!
//! This layer works like a reverse proxy: it removes the path from a request, and adds it to the addresses in the response. So pages
//! and routes use plain paths such as `/topics`. `session.js` leads a signed-in browser from a plain path to its session's.

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use futures_util::TryStreamExt;

use crate::access::header_text;
use crate::server::random_secret;

const PREFIX: &str = "/s/";
/// The markup that precedes an address. Users' text cannot imitate it, because its quotes are escaped.
const BEFORE_ADDRESS: [&str; 9] = [
    " href=\"",
    " action=\"",
    " hx-get=\"",
    " hx-post=\"",
    " data-events=\"",
    " data-address=\"",
    " data-undo=\"",
    " data-root=\"",
    " content=\"0; url=",
];

/// Marks the response that starts a session. That session gets a new path, because another program may have chosen the request's.
#[derive(Clone, Copy)]
pub struct NewSession;

/// Serves the routes of `router` under the sessions' paths too.
pub fn nest(router: Router) -> Router {
    Router::new().fallback_service(router).layer(from_fn(translate))
}

async fn translate(mut request: Request, next: Next) -> Response {
    let mut root = None;
    if let Some((requested, rest)) = split(request.uri()) {
        root = Some(requested);
        *request.uri_mut() = rest;
    }
    let response = next.run(request).await;
    if response.extensions().get::<NewSession>().is_some() {
        root = Some(format!("{PREFIX}{}", random_secret()));
    }
    match root {
        Some(root) => move_response(response, root).await,
        None => response,
    }
}

/// Splits an address into a session's path, without its last slash, and the rest.
fn split(uri: &Uri) -> Option<(String, Uri)> {
    let address = uri.path_and_query()?.as_str().strip_prefix(PREFIX)?;
    let (random, rest) = address.split_at(address.find('/')?);
    // The path becomes markup.
    let is_plain = random.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if !is_plain {
        return None;
    }
    Some((format!("{PREFIX}{random}"), rest.parse().ok()?))
}

async fn move_response(response: Response, root: String) -> Response {
    let (mut parts, body) = response.into_parts();
    let mut move_header = |name: HeaderName, before: &str| {
        let Some(value) = header_text(&parts.headers, name.as_str()) else { return };
        let moved = value.replacen(&format!("{before}/"), &format!("{before}{root}/"), 1);
        parts.headers.insert(name, HeaderValue::try_from(moved).expect("both parts are ASCII"));
    };
    move_header(header::LOCATION, "");
    move_header(header::SET_COOKIE, "; Path=");

    let content_type = header_text(&parts.headers, "content-type").unwrap_or_default();
    let body = if content_type.starts_with("text/event-stream") {
        // Each chunk is a whole event.
        Body::from_stream(body.into_data_stream().map_ok(move |event| move_addresses(&event, &root)))
    } else if content_type.starts_with("text/html") {
        let Ok(page) = to_bytes(body, usize::MAX).await else {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        };
        parts.headers.remove(header::CONTENT_LENGTH);
        Body::from(move_addresses(&page, &root))
    } else {
        body
    };
    Response::from_parts(parts, body)
}

fn move_addresses(markup: &[u8], root: &str) -> String {
    let markup = String::from_utf8_lossy(markup);
    let mut moved = String::with_capacity(markup.len());
    let mut copied = 0;
    for (slash, _) in markup.match_indices('/') {
        if BEFORE_ADDRESS.iter().any(|before| markup[..slash].ends_with(before)) {
            moved.extend([&markup[copied..slash], root]);
            copied = slash;
        }
    }
    moved + &markup[copied..]
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn only_a_plain_name_is_the_path_of_a_session() {
        let split = |address: &str| {
            split(&address.parse().expect("an address")).map(|(root, rest)| format!("{root} {rest}"))
        };
        assert_eq!(split("/s/a-_1/").as_deref(), Some("/s/a-_1 /"));
        assert_eq!(split("/s/a/group?name=/s/b/").as_deref(), Some("/s/a /group?name=/s/b/"));
        for address in ["/", "/session", "/s/a", "/s/a?b=/", "/s/a;b/", "/s/a%22/", "/topics/s/a/"] {
            assert_eq!(split(address), None, "{address}");
        }
    }

    #[test]
    fn addresses_move_and_users_text_does_not() {
        let text = r#"/a href="/b""#;
        let page = |root: &str| {
            let markup = html! {
                a href={ (root) "/topics/a" } title=(text) { (text) }
                a href="#main" {}
                form hx-post={ (root) "/changes" } { input value=(text) data-key="/"; }
            };
            markup.into_string()
        };
        assert_eq!(move_addresses(page("").as_bytes(), "/s/a"), page("/s/a"));
    }
}
