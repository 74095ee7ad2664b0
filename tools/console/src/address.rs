//! The addresses that pages use to link to each other.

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
