//! Checks the passwords of logins, without revealing which users exist.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quire_base::tasks::blocking;
use quire_engine::controller::Image;
use quire_engine::controller::image::logins::{ScramCredential, ScramKeys, ScramMechanism};
use quire_kafka::password::{self, ITERATIONS, SALT_LEN};
use quire_node::tls::authority;

use super::context::Context;
use super::login::Login;

/// The maximum number of concurrent checks of passwords. Each takes milliseconds of CPU time.
pub(super) const CHECKS_MAX: usize = 4;
/// The delay before a failure is reported. It slows password guessing, and clients that retry at once.
pub const FAILURE_DELAY: Duration = Duration::from_millis(100);
pub const WRONG_CREDENTIALS: &str = "the user name or the password is wrong";

/// Accepts the password of either credential, as SCRAM does. The error is the message for the client.
pub async fn log_in(
    context: &Context,
    peer: IpAddr,
    user: &str,
    given: String,
) -> Result<Login, &'static str> {
    wait_for_new_passwords(context).await;
    let permit = context.features.logins.password_checks.open_account(&peer.to_string()).reserve(1).await;
    let credentials =
        ScramMechanism::ALL.map(|mechanism| (mechanism, credentials_of(&context.image(), user, mechanism)));
    let matching = blocking(move || {
        // The check holds the permit, because it continues if the client disconnects.
        let _permit = permit;
        credentials.into_iter().find_map(|(mechanism, known)| {
            Some((mechanism, password::find_matching(mechanism, &known, given.as_bytes())?.clone()))
        })
    });
    let (mechanism, credential) = matching.await.ok_or(WRONG_CREDENTIALS)?;
    Login::by_password(&context.image(), user, mechanism, credential).ok_or(WRONG_CREDENTIALS)
}

/// Another broker may have set the password a moment ago. Every login waits, so that its duration reveals nothing about the user.
pub async fn wait_for_new_passwords(context: &Context) {
    // A login must not need a quorum.
    let _ = context.cluster.catch_up().await;
}

/// Returns the name if it may be logged. A name that no user has may be a mistyped password.
pub fn existing_name(image: &Image, name: &str) -> Option<Arc<str>> {
    image.logins().user(name).map(|user| Arc::clone(&user.name))
}

/// Returns a user's stored credential, followed by the old one while that is valid.
///
/// A name without a credential gets a decoy that nothing matches, with a salt that is equal each time
/// and on all brokers. So neither responses nor timing tell it from a user with a password of `quire user password`.
pub fn credentials_of(image: &Image, name: &str, mechanism: ScramMechanism) -> Vec<ScramCredential> {
    let secret =
        blake3::derive_key("quire salts of unknown users", image.authority().map_or(&[], |sealed| sealed));
    let salt = blake3::keyed_hash(&secret, name.as_bytes()).as_bytes()[..SALT_LEN].to_vec();
    let zeros = vec![0; password::hmac_algorithm(mechanism).digest_algorithm().output_len()];
    let decoy = ScramCredential {
        salt,
        iterations: ITERATIONS,
        keys: ScramKeys { stored: zeros.clone(), server: zeros },
    };
    let user = image.logins().user(name);
    let current = user.and_then(|user| user.credential(mechanism).cloned()).unwrap_or(decoy);
    let old = user.and_then(|user| user.old_credential(mechanism, authority::now()).cloned());
    [current].into_iter().chain(old).collect()
}
