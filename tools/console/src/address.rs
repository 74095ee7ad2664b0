//! The addresses that pages use to link to each other.

use axum::http::Uri;
use serde::Serialize;

/// Appends `query`, a flat struct or a list of pairs, to `path`. Leaves out empty values.
pub fn with_query(path: &str, query: &impl Serialize) -> String {
    let query = serde_urlencoded::to_string(query).expect("a query is flat");
    match query.split('&').filter(|pair| !pair.ends_with('=')).collect::<Vec<_>>().join("&") {
        query if query.is_empty() => path.to_owned(),
        query => format!("{path}?{query}"),
    }
}

/// A topic's records. Topic names need no encoding.
pub fn topic(name: &str) -> String {
    format!("/topics/{name}")
}

/// Returns the topic that an address names in its path, or else in its parameter `topic`.
pub fn topic_of(uri: &Uri) -> Option<String> {
    if let Some(rest) = uri.path().strip_prefix("/topics/") {
        return rest.split('/').next().map(str::to_owned);
    }
    let pairs: Vec<(String, String)> = serde_urlencoded::from_str(uri.query()?).ok()?;
    pairs.into_iter().find(|(field, _)| field == "topic").map(|(_, topic)| topic.trim().to_owned())
}

/// One record.
pub fn record(topic: &str, partition: u32, offset: u64) -> String {
    format!("/topics/{topic}/records/{partition}/{offset}")
}

/// The page that retries a topic's dead letters.
pub fn dead_letters(topic: &str) -> String {
    with_query("/replay/retry", &[("topic", topic)])
}

/// A group. Its name is a parameter, because it may be any text, such as `..`.
pub fn group(name: &str) -> String {
    with_query("/group", &[("name", name)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_of_a_topic_names_it() {
        let named = |address: &str| topic_of(&address.parse().expect("an address"));
        for address in [
            &topic("t"),
            &record("t", 0, 1),
            &dead_letters("t"),
            "/topics/t/settings?edit=sync",
            "/replay?from=1h&topic=t+",
        ] {
            assert_eq!(named(address).as_deref(), Some("t"), "{address}");
        }
        assert_eq!([named("/topics"), named(&group("t"))], [None, None]);
    }
}
