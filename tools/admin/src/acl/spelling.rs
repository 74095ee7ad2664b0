//! Detects principals and prefixes in other systems' syntax. Brokers compare exactly, so these never match.

use quire_command::failure::Failure;
use quire_command::output::shell_quote;
use quire_node::tls::subjects::is_subject;

/// Rejects Kafka's `User:alice`, a subject as OpenSSL writes it, and spaces around a name.
///
/// # Errors
/// A usage error that shows the correct spelling.
pub fn check_principal(given: &str) -> Result<(), Failure> {
    // Mapping rules can make a whole subject a principal, and only a broker knows whether it has any.
    match is_subject(given) && given.trim() == given {
        true => Ok(()),
        false => check_plain_name(given),
    }
}

/// Like [`check_principal`], but also rejects a certificate's `CN=alice,O=shop`.
///
/// # Errors
/// A usage error that shows the correct spelling.
pub fn check_plain_name(given: &str) -> Result<(), Failure> {
    let name = strip_label("User:", given).unwrap_or(given);
    let common_name = name.split([',', '/']).find_map(|part| strip_label("=", strip_label("CN", part)?));
    match common_name.unwrap_or(name).trim() {
        "" => Err(Failure::usage("the principal is empty").hint("write a user's name, or '*' for all users")),
        name if name == given => Ok(()),
        name => Err(Failure::usage(format!("{given:?} is not a principal: names are compared exactly"))
            .hint(format!("write the name alone: {}", shell_quote(name)))),
    }
}

/// Parses the prefix given to `flag`: `orders*` becomes `orders`. `all` is the flag that selects all names.
///
/// # Errors
/// If it is empty, like an unset shell variable, or has a `*` before its end.
pub fn parse_prefix<'a>(given: &'a str, flag: &str, all: &str) -> Result<&'a str, Failure> {
    match given.strip_suffix('*').unwrap_or(given) {
        "" => Err(Failure::usage(format!("{flag} '{given}' would match every name"))
            .hint(format!("if you mean that: {all}"))),
        prefix if prefix.contains('*') => {
            Err(Failure::usage(format!("{flag} takes the beginning of names, not a pattern"))
                .hint(format!("for example: {flag} orders")))
        }
        prefix => Ok(prefix),
    }
}

/// Checks the exact name given to `flag`. `wider` names the flags that select several names.
///
/// # Errors
/// If it is empty, or ends with `*` like a pattern.
pub fn parse_name<'a>(given: &'a str, flag: &str, wider: &str) -> Result<&'a str, Failure> {
    if given.is_empty() || given.ends_with('*') {
        return Err(Failure::usage(format!("{flag} takes one exact name, not {}", shell_quote(given)))
            .hint(format!("for several names: {wider}")));
    }
    Ok(given)
}

fn strip_label<'a>(label: &str, text: &'a str) -> Option<&'a str> {
    let (start, rest) = text.trim_start().split_at_checked(label.len())?;
    start.eq_ignore_ascii_case(label).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_principal_syntax_is_rejected_with_a_hint() {
        for given in [
            "User:alice",
            "user: alice",
            "CN=alice",
            "User:CN=alice,O=shop",
            "/O=shop/CN=alice",
            "O = shop, CN = alice",
            " alice",
            "alice\r",
        ] {
            let failure = check_plain_name(given).expect_err(given).to_string();
            assert_eq!(check_principal(given).is_ok(), given == "CN=alice", "{given}");
            assert!(failure.ends_with("write the name alone: alice"), "{failure}");
        }
        for given in ["alice", "*", "cnc-mill", "users", "Zoë Müller", "spiffe://shop/billing"] {
            assert_eq!(check_principal(given), Ok(()));
        }
        assert!(check_principal("").is_err() && check_principal("User:").is_err());
    }
}
