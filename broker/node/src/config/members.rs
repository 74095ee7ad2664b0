//! The brokers of a cluster that forms without an operator: their addresses, and a secret that all of them have.

use super::{Config, HostPort, local_connect_address};
use crate::tls::join_secret::JoinSecret;

/// Brokers that found and join their cluster by themselves: see [`Config::set_members`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// This broker's entry in the list.
    pub own: HostPort,
    pub others: Vec<HostPort>,
    /// The first entry of the list. Only that broker may found the cluster.
    pub founder: HostPort,
    pub secret: JoinSecret,
}

impl Members {
    pub fn is_founder(&self) -> bool {
        self.own == self.founder
    }
}

/// A list of members, or its secret, cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMembers {
    /// The broker does not find itself in the list.
    #[error(
        "network.advertise is not one of the members; set it, or QUIRE_NETWORK_ADVERTISE, to this broker's entry in the list"
    )]
    NotListed,
    /// An address is listed twice.
    #[error("the members name {0} twice; list each broker once")]
    Repeated(HostPort),
    /// The secret could be guessed.
    #[error(
        "the members' secret has fewer than {} characters; make one with 'openssl rand -hex 32'",
        JoinSecret::CHARACTERS_MIN
    )]
    ShortSecret,
}

impl Config {
    /// Lets a broker with an empty data directory found or join the cluster of `members`, whatever `first_start` says. Every broker gets
    /// the same list and the same secret. Each entry is a broker's `network.advertise`, or else its `network.listen`, so set those first.
    ///
    /// # Errors
    /// If this broker is not listed, an address is listed twice, or the secret is short.
    #[doc(hidden)]
    pub fn set_members(&mut self, members: &[HostPort], secret: &str) -> Result<(), InvalidMembers> {
        if let Some((_, twice)) = members.iter().enumerate().find(|(at, it)| members[..*at].contains(it)) {
            return Err(InvalidMembers::Repeated(twice.clone()));
        }
        let own =
            self.network.advertise.clone().unwrap_or_else(|| local_connect_address(self.network.listen));
        if !members.contains(&own) {
            return Err(InvalidMembers::NotListed);
        }
        self.cluster.members = Some(Members {
            others: members.iter().filter(|member| **member != own).cloned().collect(),
            founder: members[0].clone(),
            secret: JoinSecret::new(secret).ok_or(InvalidMembers::ShortSecret)?,
            own,
        });
        self.network.expects_peers = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn parse_members(own: Option<&str>, list: &[&str], secret: &str) -> Result<Members, InvalidMembers> {
        let parse = |text: &str| text.parse::<HostPort>().expect("an address");
        let mut config = Config::new("data");
        config.network.listen = "127.0.0.1:2".parse().expect("an address");
        config.network.advertise = own.map(parse);
        config.set_members(&list.iter().copied().map(parse).collect::<Vec<_>>(), secret)?;
        Ok(config.cluster.members.expect("they are set"))
    }

    #[test]
    fn a_broker_finds_itself_in_the_list() {
        let list = ["a:1", "b:1", "c:1"];
        let [a, b] = ["a:1", "b:1"].map(|own| parse_members(Some(own), &list, SECRET).expect("valid"));
        assert_eq!((a.is_founder(), b.is_founder()), (true, false));
        assert_eq!(b.others.iter().map(ToString::to_string).collect::<Vec<_>>(), ["a:1", "c:1"]);
    }

    #[test]
    fn the_listen_address_is_used_only_without_advertise() {
        let list = ["127.0.0.1:1", "127.0.0.1:2"];
        assert_eq!(parse_members(None, &list, SECRET).expect("valid").own.to_string(), list[1]);
        assert_eq!(parse_members(Some("a:2"), &list, SECRET), Err(InvalidMembers::NotListed));
    }

    #[test]
    fn unusable_lists_and_secrets_are_rejected() {
        assert_eq!(parse_members(None, &["a:1"], SECRET), Err(InvalidMembers::NotListed));
        assert_eq!(parse_members(Some("a:2"), &["a:1"], SECRET), Err(InvalidMembers::NotListed));
        assert_matches!(
            parse_members(Some("a:1"), &["a:1", "a:1"], SECRET),
            Err(InvalidMembers::Repeated(_))
        );
        let padded = format!("{}\n", &SECRET[1..]);
        assert_eq!(parse_members(Some("a:1"), &["a:1"], &padded), Err(InvalidMembers::ShortSecret));
    }
}
