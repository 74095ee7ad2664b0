//! Principals and prefixes as other systems spell them. Brokers compare both exactly, so such a permission would match nothing.

use quire_command::failure::Failure;
use quire_command::output::quoted;

/// Refuses Kafka's `User:alice`, a certificate's `CN=alice,O=shop`, and blanks around a name.
///
/// # Errors
/// With the right spelling.
pub fn principal(given: &str) -> Result<(), Failure> {
    let name = after("User:", given).unwrap_or(given);
    let common_name = name.split([',', '/']).find_map(|part| after("=", after("CN", part)?));
    match common_name.unwrap_or(name).trim() {
        "" => Err(Failure::usage("the principal is empty").hint("write a user's name, or '*' for all users")),
        name if name == given => Ok(()),
        name => Err(Failure::usage(format!("{given:?} is not a principal: names are compared exactly"))
            .hint(format!("write the name alone: {}", quoted(name)))),
    }
}

/// The prefix that `flag` means: `orders*` is `orders`. `all` is the flag for all names.
///
/// # Errors
/// If it is empty, as an unset shell variable is, or has a `*` before its end.
pub fn prefix<'a>(given: &'a str, flag: &str, all: &str) -> Result<&'a str, Failure> {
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

fn after<'a>(label: &str, text: &'a str) -> Option<&'a str> {
    let (start, rest) = text.trim_start().split_at_checked(label.len())?;
    start.eq_ignore_ascii_case(label).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_is_refused_with_its_right_spelling() {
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
            let failure = principal(given).expect_err(given).to_string();
            assert!(failure.ends_with("write the name alone: alice"), "{failure}");
        }
        for given in ["alice", "*", "cnc-mill", "users", "Zoë Müller", "spiffe://shop/billing"] {
            assert_eq!(principal(given), Ok(()));
        }
        assert!(principal("").is_err() && principal("User:").is_err());
    }
}
