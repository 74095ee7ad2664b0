//! Join tokens. A broker that joins gets an administrator's profile, so a token is valid only while its issuer is an administrator.

use core::net::IpAddr;
use std::sync::Arc;

use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, Timestamp};

use super::Image;
use super::acls::{Acl, Requester};
use super::codec::{Codec, Decoded, decode_array, message_codec};

/// A single-use token with which a broker joins the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Token {
    /// When the join token expires.
    pub expires_at: Timestamp,
    /// The joiner that redeemed it and the broker id assigned, so that a retry gets the same response.
    pub redeemed: Option<([u8; 32], BrokerId)>,
    /// `None` for a join by the members' secret, and for a token that was stored below feature level 6.
    pub issuer: Option<TokenIssuer>,
}

/// The administrator that created a join token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenIssuer {
    /// The administrator's name.
    pub principal: Arc<str>,
    /// The address of the request, on which the administrator's permission may depend.
    pub host: Option<IpAddr>,
}

/// Returns the id by which a token is listed, audited and withdrawn. The id reveals nothing about the secret.
pub fn token_id(hash: &[u8; 32]) -> String {
    format!("{:016x}", u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
}

impl Token {
    /// Whether this principal created the token.
    pub fn is_issued_by(&self, principal: &str) -> bool {
        self.issuer.as_ref().is_some_and(|issuer| *issuer.principal == *principal)
    }

    /// Whether the issuer is no longer an administrator, or is revoked.
    pub fn is_suspended(&self, image: &Image) -> bool {
        self.issuer.as_ref().is_some_and(|TokenIssuer { principal, host }| {
            // A revoked `admin` still logs in from a data directory.
            let is_revoked = **principal != *Acl::ADMINISTRATOR
                && image.logins().user(principal).is_some_and(|user| user.is_revoked());
            is_revoked || !image.acls().is_named_administrator(Requester { principal, host: *host })
        })
    }

    pub(super) fn to_stored(&self, hash: &[u8; 32]) -> stored::JoinToken {
        stored::JoinToken {
            secret_hash: hash.to_vec(),
            expires_at: self.expires_at.0,
            redeemer: self.redeemed.map_or_else(Vec::new, |(redeemer, _)| redeemer.to_vec()),
            broker_id: self.redeemed.map_or(0, |(_, broker)| broker.0),
            issuer: self.issuer.to_proto(),
        }
    }

    pub(super) fn from_stored(stored: stored::JoinToken) -> Decoded<Token> {
        let redeemed = match stored.redeemer.is_empty() {
            true => None,
            false => Some((decode_array(&stored.redeemer, "redeemer")?, BrokerId(stored.broker_id))),
        };
        Ok(Token {
            expires_at: Timestamp(stored.expires_at),
            redeemed,
            issuer: Codec::from_proto(stored.issuer)?,
        })
    }
}

message_codec! {
    TokenIssuer { principal, host } <=> stored::TokenIssuer { principal, host },
}
