//! Decides which clients of the admin server may see the names of topics, groups and users.
//!
//! | `admin.token_file` | `admin.listen` | admitted |
//! |---|---|---|
//! | set | any | clients that send the token |
//! | empty | loopback | the broker's account and root, which can also read the data directory |
//! | empty | another address | everybody, because the operator has published the port |

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::extract::connect_info::Connected;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::serve::IncomingStream;
use quire_base::tasks::blocking;
use quire_base::whole_file;
use quire_node::config::Config;

use super::connections::LimitedListener;

/// The addresses of a connection.
#[derive(Clone, Copy)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux names a socket's owner"))]
pub(super) struct Ends {
    client: SocketAddr,
    server: Option<SocketAddr>,
}

/// Why a client may not see names.
pub(super) enum Refusal {
    WrongToken,
    UnusableTokenFile(io::Error),
    OtherAccount,
}

/// Fails unless the client may see names.
pub(super) async fn admit(settings: &Config, ends: Ends, headers: &HeaderMap) -> Result<(), Refusal> {
    if let Some(file) = &settings.admin_token_file {
        return check_token(file, headers).await;
    }

    let is_published = settings.admin_listen.is_some_and(|listen| !listen.ip().to_canonical().is_loopback());
    if is_published || blocking(move || ends.is_own_account()).await {
        Ok(())
    } else {
        Err(Refusal::OtherAccount)
    }
}

/// Reads the file for each request, so that a new token needs no restart. A probe sends no token, and so never waits for a disk.
async fn check_token(file: &Path, headers: &HeaderMap) -> Result<(), Refusal> {
    let sent = bearer_token(headers).ok_or(Refusal::WrongToken)?;
    let file = file.to_owned();
    let token = blocking(move || whole_file::read_secret(&file)).await.map_err(Refusal::UnusableTokenFile)?;
    verify_slices_are_equal(sent.as_bytes(), token.trim().as_bytes()).map_err(|_| Refusal::WrongToken)
}

/// Never returns an empty token.
fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("Bearer").then_some(token.trim())
}

impl Ends {
    /// May block. A client whose account is unknown counts as another account.
    #[cfg(target_os = "linux")]
    fn is_own_account(self) -> bool {
        let Some(server) = self.server else { return false };
        let owner = quire_base::socket_owner::Connection { client: self.client, server }.client_user_id();
        matches!(owner, Ok(Some(user)) if user == 0 || user == rustix::process::geteuid().as_raw())
    }

    /// Other systems do not report the owner of a socket.
    #[cfg(not(target_os = "linux"))]
    fn is_own_account(self) -> bool {
        true
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Ends {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Ends {
        Ends { client: *stream.remote_addr(), server: stream.io().local_address().ok() }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Refusal::WrongToken => {
                let why = "this page needs the token of admin.token_file, in the header 'Authorization: Bearer TOKEN'\n";
                (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], why).into_response()
            }
            Refusal::UnusableTokenFile(error) => {
                let why = format!("the broker cannot use admin.token_file: {error}\n");
                (StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
            }
            Refusal::OtherAccount => {
                let why = "this page admits only the broker's account and root; for other accounts, set admin.token_file\n";
                (StatusCode::FORBIDDEN, why).into_response()
            }
        }
    }
}
