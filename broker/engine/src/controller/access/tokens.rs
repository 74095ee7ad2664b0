//! Handles requests about join tokens.

use quire_protocol::{BrokerId, Timestamp, limits};

use crate::controller::Refusal;
use crate::controller::image::records::Record;
use crate::controller::image::tokens::{Token, TokenIssuer};
use crate::controller::image::{Acl, Image};

/// Issues a join token, and removes expired ones.
pub(crate) fn issue(
    image: &Image,
    now: Timestamp,
    hash: [u8; 32],
    expires_at: Timestamp,
    issuer: Option<TokenIssuer>,
) -> Result<Vec<Record>, Refusal> {
    let age_max = limits::TOKEN_AGE_MAX.as_millis() as i64;
    if expires_at <= now || expires_at.0 > now.0.saturating_add(age_max) {
        return Err(Refusal::TokenAge);
    }
    // The request may have been under way when its sender was revoked. A revoked `admin` still logs in from a data directory.
    let sender = issuer.as_ref().and_then(|issuer| image.logins().user(&issuer.principal));
    if sender.is_some_and(|user| user.is_revoked() && *user.name != *Acl::ADMINISTRATOR) {
        return Err(Refusal::InvalidUser { why: "the user was revoked meanwhile" });
    }
    if image.tokens.contains_key(&hash) {
        return Ok(Vec::new());
    }
    let expired = image.tokens.iter().filter(|(_, token)| token.expires_at <= now);
    let mut records: Vec<_> = expired.map(|(hash, _)| Record::TokenRemoved { hash: *hash }).collect();
    if image.tokens.len() - records.len() >= limits::TOKENS_MAX {
        return Err(Refusal::TooMany { what: "tokens", max: limits::TOKENS_MAX });
    }
    records.push(Record::TokenIssued { hash, expires_at, issuer });
    Ok(records)
}

/// Redeems a join token, and returns the broker id assigned to the joiner.
pub(crate) fn redeem(
    image: &Image,
    now: Timestamp,
    hash: [u8; 32],
    redeemer: [u8; 32],
) -> Result<(BrokerId, Vec<Record>), Refusal> {
    // Every failure gives the same error, so that callers cannot probe for tokens.
    let is_valid = |token: &&Token| now < token.expires_at && !token.is_suspended(image);
    let token = image.tokens.get(&hash).filter(is_valid).ok_or(Refusal::InvalidToken)?;
    match token.redeemed {
        Some((known, broker)) if known == redeemer => Ok((broker, Vec::new())),
        Some(_) => Err(Refusal::InvalidToken),
        None => {
            let broker = image.next_broker;
            Ok((broker, vec![Record::TokenRedeemed { hash, redeemer, broker }]))
        }
    }
}

pub(crate) fn withdraw(image: &Image, hash: [u8; 32]) -> Vec<Record> {
    match image.tokens.contains_key(&hash) {
        true => vec![Record::TokenRemoved { hash }],
        false => Vec::new(),
    }
}

/// Removes used tokens too, because a retry with such a token gets another certificate of `admin`.
pub(super) fn withdraw_all_of(image: &Image, principal: &str) -> Vec<Record> {
    let issued = image.tokens.iter().filter(|(_, token)| token.is_issued_by(principal));
    issued.map(|(hash, _)| Record::TokenRemoved { hash: *hash }).collect()
}
