//! Notes about a quota that is valid, but may not limit the clients that it was meant for.

use quire_client::quota::{QuotaEntity, QuotaEntry, QuotaName};

use super::args::Kind;

/// The users that exist without being created.
pub(crate) const BUILT_IN_USERS: [&str; 2] = ["admin", "anonymous"];
/// A rate below this one probably lacks its unit.
const USUAL_RATE_MIN: u64 = 1000;

/// Returns a note for each name that probably matches no client. `is_known_user` is `None` if the caller may not list users.
pub(crate) fn about_names(entity: &QuotaEntity, is_known_user: Option<bool>) -> Vec<String> {
    let wildcard = |name: &str, flag: &str| {
        matches!(name, "*" | "<default>")
            .then(|| format!("{name:?} is an ordinary name here; the default is {flag}"))
    };
    let user = entity.user.as_ref().and_then(QuotaName::as_str).and_then(|name| {
        if BUILT_IN_USERS.contains(&name) || is_known_user == Some(true) {
            return None;
        }
        wildcard(name, "--default-user").or_else(|| match name.strip_prefix("User:") {
            Some(bare) => {
                Some(format!("\"User:\" is part of the name here; the user {bare:?} needs no prefix"))
            }
            None => is_known_user.map(|_| {
                format!("no user {name:?} is known; the quota applies once a client logs in with this name")
            }),
        })
    });
    let client_id = entity.client_id.as_ref().and_then(QuotaName::as_str);
    user.into_iter().chain(client_id.and_then(|id| wildcard(id, "--default-client-id"))).collect()
}

/// Returns a note if a limit that was just set is tiny, or if entries for users take precedence over it.
pub(crate) fn about_limit(
    entity: &QuotaEntity,
    kind: Kind,
    limit: u64,
    entries: &[QuotaEntry],
) -> Vec<String> {
    let name = kind.name();
    let mut notes = Vec::new();
    if matches!(kind, Kind::Produce | Kind::Consume) && limit < USUAL_RATE_MIN {
        notes.push(format!(
            "--{name} {limit} is in bytes per second; a larger rate needs a unit, such as {limit}MiB"
        ));
    }
    let takes_precedence = |entry: &&QuotaEntry| {
        entry.entity.user.is_some() && entry.entity.client_id.is_none() && entry.limit(kind.quota()).is_some()
    };
    if let Some(entry) = entries.iter().find(takes_precedence).filter(|_| entity.user.is_none()) {
        notes.push(format!(
            "this {name} quota does not apply to users that have one, as from the entry for {}; add --user or \
             --default-user",
            entry.entity
        ));
    }
    notes
}
