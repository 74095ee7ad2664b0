//! Parses the parameters of an address or a form.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quire_command::failure::Failure;
use serde::de::DeserializeOwned;

use crate::view::PageError;

/// The parameters of an address. A parameter with an empty value counts as absent, because forms send their empty fields.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = PageError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, PageError> {
        Ok(Params(parse(parts.uri.query().unwrap_or_default())?))
    }
}

/// The fields whose values never start or end with white space, although pasted text often does.
/// The field `name` is missing, because `a` and `a ` are two groups. Keys and values of records are exact too.
const TRIMMED_FIELDS: [&str; 8] =
    ["topic", "into", "principal", "from", "until", "before", "length", "retention"];

/// Parses `name=value&…` without its empty values.
pub fn parse<T: DeserializeOwned>(encoded: &str) -> Result<T, Failure> {
    let has_value = |pair: &&str| pair.split_once('=').is_some_and(|(_, value)| !value.is_empty());
    let trimmed: Vec<_> = encoded.split('&').map(trim_value).collect();
    let pairs: Vec<_> = trimmed.iter().map(String::as_str).filter(has_value).collect();
    serde_urlencoded::from_str(&pairs.join("&")).map_err(|error| {
        let message = error.to_string();
        // serde does not name the field of an invalid value. That field fails in the same way when it stands alone.
        let fails_alone =
            |pair: &&&str| serde_urlencoded::from_str::<T>(pair).is_err_and(|it| it.to_string() == message);
        match (message.strip_prefix("missing field "), pairs.iter().find(fails_alone)) {
            (Some(field), _) => Failure::usage(format!("the field {} is empty", field.replace('`', "\""))),
            (None, Some(pair)) => Failure::usage(format!("{pair}: {message}")),
            (None, None) => Failure::usage(message),
        }
    })
}

fn trim_value(pair: &str) -> String {
    match serde_urlencoded::from_str::<Vec<(String, String)>>(pair).as_deref() {
        Ok([(field, value)]) if TRIMMED_FIELDS.contains(&field.as_str()) && value.trim() != value => {
            serde_urlencoded::to_string([(field, value.trim())]).expect("a pair of texts")
        }
        _ => pair.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Form {
        name: String,
        partition: Option<u32>,
    }

    #[test]
    fn empty_values_are_absent_and_errors_name_the_field() {
        let parsed = |encoded| parse::<Form>(encoded).map_err(|failure| failure.to_string());
        assert_eq!(parsed("name=a=&partition="), Ok(Form { name: "a=".into(), partition: None }));
        assert_eq!(parsed("name=&partition=1"), Err("error: the field \"name\" is empty".into()));
        assert_eq!(
            parsed("name=a&partition=x"),
            Err("error: partition=x: invalid digit found in string".into())
        );
    }

    #[test]
    fn pasted_white_space_is_removed_unless_it_can_be_part_of_the_value() {
        let parsed = |field: &str, value: &str| {
            let pairs = parse::<Vec<(String, String)>>(&format!("{field}={value}")).expect("a form");
            pairs.into_iter().next().map(|(_, value)| value)
        };
        for field in ["topic", "into", "principal", "from", "until", "before", "length", "retention"] {
            assert_eq!(parsed(field, "+a%09%C2%A0").as_deref(), Some("a"), "{field}");
            assert_eq!(parsed(field, "+"), None, "{field}");
        }
        for field in ["name", "key", "value"] {
            assert_eq!(parsed(field, "a+").as_deref(), Some("a "), "{field}");
        }
    }
}
