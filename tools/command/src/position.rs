//! Parses log positions on the command line, with suggestions for typos.

use std::str::FromStr;

use quire_client::{Offset, Position, moment};

use crate::failure::Failure;
use crate::time;

/// A position from the command line. Ages are relative to the time of parsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositionArg(pub Position);

/// An invalid position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PositionError {
    /// A typo of a known keyword.
    #[error("not a position; did you mean \"{0}\"?")]
    DidYouMean(&'static str),
    /// A malformed date or time.
    #[error("not a time; write 2013-06-13, 2013-06-13T08:00Z or 2013-06-13T08:00:00+02:00")]
    BadTime,
    /// Any other text.
    #[error(
        "use beginning, end, an offset (18422), -100 (the last hundred records of each partition), \
         a time (2013-06-13T08:00Z; UTC unless it says otherwise), a date (2013-06-13) or an age (2h, 2h ago)"
    )]
    Unknown,
}

impl FromStr for PositionArg {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<PositionArg, PositionError> {
        if let Ok(position) = Position::parse(text, time::now()) {
            return Ok(PositionArg(position));
        }
        if begins_like_a_date(text) {
            return Err(PositionError::BadTime);
        }
        Err(suggest_keyword(text).map_or(PositionError::Unknown, PositionError::DidYouMean))
    }
}

/// Rejects an offset that looks like a time, such as `20130613`, if no partition reaches it.
///
/// # Errors
/// A usage error that shows how to write that time.
pub fn reject_time_as_offset(
    position: Position,
    is_reached: impl FnOnce(Offset) -> bool,
) -> Result<(), Failure> {
    let Position::Offset(offset) = position else { return Ok(()) };
    match moment::meant_by(offset.0) {
        Some(time) if !is_reached(offset) => {
            Err(Failure::usage(format!("{offset} is an offset here, and every partition ends before it"))
                .hint(format!("if it is a time, write {}", moment::show(time))))
        }
        _ => Ok(()),
    }
}

/// Rejects `--until` before `--from`.
///
/// # Errors
/// If the range is reversed regardless of the topic's contents.
pub fn reject_reversed(from: PositionArg, until: Option<PositionArg>) -> Result<(), Failure> {
    let is_reversed = match (from.0, until.map(|until| until.0)) {
        (Position::Offset(from), Some(Position::Offset(until))) => until < from,
        (Position::Timestamp(from), Some(Position::Timestamp(until))) => until < from,
        (Position::BeforeEnd(from), Some(Position::BeforeEnd(until))) => until > from,
        (Position::End, Some(Position::Beginning)) => true,
        _ => false,
    };
    match is_reversed {
        true => Err(Failure::usage("the range ends before it begins: --until lies before --from")),
        false => Ok(()),
    }
}

fn begins_like_a_date(text: &str) -> bool {
    text.len() > 4
        && text.bytes().take(4).all(|byte| byte.is_ascii_digit())
        && text.as_bytes().get(4) == Some(&b'-')
}

/// Suggests a keyword for a typo, or for another tool's synonym.
fn suggest_keyword(text: &str) -> Option<&'static str> {
    match text.to_ascii_lowercase().as_str() {
        "first" => return Some("beginning"),
        "last" => return Some("end"),
        _ => {}
    }
    if text.len() > 32 {
        return None;
    }
    ["beginning", "end"].into_iter().find(|word| strsim::damerau_levenshtein(word, text) <= word.len() / 3)
}

/// Returns the timestamps that a read between these positions returns. Only a read that ends at a time leaves records out.
pub fn time_range(from: Position, until: Position) -> quire_client::TimeRange {
    let time = |position| if let Position::Timestamp(time) = position { Some(time) } else { None };
    match time(until) {
        Some(until) => quire_client::TimeRange { from: time(from), until: Some(until) },
        None => quire_client::TimeRange::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quire_protocol::Timestamp;

    fn parsed(text: &str) -> Result<Position, PositionError> {
        text.parse().map(|position: PositionArg| position.0)
    }

    #[test]
    fn every_form_is_understood() {
        assert_eq!(parsed("beginning"), Ok(Position::Beginning));
        assert_eq!(parsed("end"), Ok(Position::End));
        assert_eq!(parsed("18422"), Ok(Position::Offset(Offset(18422))));
        assert_eq!(parsed("-100"), Ok(Position::BeforeEnd(100)));
        assert_eq!(parsed("1,018,422"), Ok(Position::Offset(Offset(1_018_422))), "as tables have it");
        assert_eq!(parsed("-1,000"), Ok(Position::BeforeEnd(1000)));
        assert_eq!(parsed("1,5"), Err(PositionError::Unknown));
        let midnight = Ok(Position::Timestamp(Timestamp(1_371_081_600_000)));
        assert_eq!(parsed("2013-06-13"), midnight);
        assert_eq!(parsed("2013-06-13T00:00Z"), midnight);
        assert_eq!(parsed("2013-06-13T02:00:00+02:00"), midnight);
    }

    #[test]
    fn time_like_offset_is_rejected_only_if_out_of_range() {
        let refused = |text: &str, end: u64| {
            let position = parsed(text).expect("an offset");
            reject_time_as_offset(position, |offset| offset <= Offset(end))
                .err()
                .map(|message| message.to_string())
        };
        let message = refused("20130613", 18_422).expect("no partition is that long");
        assert!(message.ends_with("if it is a time, write 2013-06-13T00:00:00Z"), "{message}");
        assert_eq!(refused("20130613", 30_000_000), None);
        assert_eq!(refused("50000", 18_422), None, "no time has that number");
    }

    #[test]
    fn an_age_counts_back_from_now() {
        let before = time::now().0 - 7_200_000;
        let Ok(Position::Timestamp(moment)) = parsed("2h") else { panic!("2h is an age") };
        assert!((before..=time::now().0 - 7_200_000).contains(&moment.0));
    }

    #[test]
    fn invalid_position_suggests_keyword_or_syntax() {
        assert_eq!(parsed("begining"), Err(PositionError::DidYouMean("beginning")));
        assert_eq!(parsed("first"), Err(PositionError::DidYouMean("beginning")));
        assert_eq!(parsed("2013-13-13"), Err(PositionError::BadTime));
        for text in ["tuesday", "-x", "", "99999999999999999999"] {
            assert_eq!(parsed(text), Err(PositionError::Unknown), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "\\PC{0,40}") {
            let _ = parsed(&text);
        }
    }
}
