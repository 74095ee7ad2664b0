//! Suggests corrections for mistyped names.

/// The largest edit distance of a suggestion, however long the name.
const EDITS_MAX: usize = 4;

/// Returns the known name with the smallest edit distance, if that is at most a third of `name`. Swapping two
/// adjacent letters is one edit.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = (name.len() / 3).clamp(1, EDITS_MAX);
    known
        .into_iter()
        .filter(|known| known.len().abs_diff(name.len()) <= edits_max)
        .map(|known| (strsim::osa_distance(name, known), known))
        .filter(|(edits, _)| *edits <= edits_max)
        .min()
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_name_is_found_and_a_far_one_is_not() {
        let known = ["flights", "orders", "payments", "sync"];
        for (name, expected) in [
            ("flighst", Some("flights")),
            ("order", Some("orders")),
            ("snyc", Some("sync")),
            ("weather", None),
            ("foo", None),
            ("", None),
        ] {
            assert_eq!(nearest(name, known), expected, "{name}");
        }
    }
}
