//! Positions in a partition: offsets, times and the ends of the log.

use quire_protocol::rpc::control;
use quire_protocol::{Offset, Timestamp, quantity};

use crate::time::moment;

/// A place in a partition from which, or up to which, records are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The log start offset: the oldest record still there.
    Beginning,
    /// After the newest readable record: the high watermark, or for committed reads the start of the oldest open transaction.
    End,
    /// The record at this offset.
    Offset(Offset),
    /// This many records before the end, but not before the beginning.
    BeforeEnd(u64),
    /// The first record with this timestamp or a later one; the end if there is none. As the end of a read, it selects records by their
    /// timestamps instead: see [`ConsumerBuilder::until`](crate::ConsumerBuilder::until).
    Timestamp(Timestamp),
}

/// Text that names no position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{0}\" is not a position: write beginning, end, an offset (18422), -N for the last N records, \
     a time (2013-06-13, 2013-06-13T10:00Z) or an age (90s, 2h, \"7d ago\")"
)]
pub struct InvalidPosition(String);

impl Position {
    /// Reads a position: `beginning`, `end`, an offset `18422`, `-100` (the last hundred records), a time in
    /// RFC 3339 (UTC unless it says otherwise; a date alone is its midnight), `@1371081600` (since 1970), `yesterday`
    /// (its midnight, UTC) or an age `2h`, also `2h ago` and `2 hours ago` (two hours before `now`).
    ///
    /// Words of other tools are read too, in either case: `earliest`, `oldest` and `start`, `latest` and `newest`.
    ///
    /// # Errors
    /// If the text is none of these.
    pub fn parse(text: &str, now: Timestamp) -> Result<Position, InvalidPosition> {
        let text = text.trim();
        Position::try_parse(text, now).ok_or_else(|| InvalidPosition(text.chars().take(64).collect()))
    }

    fn try_parse(text: &str, now: Timestamp) -> Option<Position> {
        let time = |time: Option<Timestamp>| time.map(Position::Timestamp);
        match text.to_ascii_lowercase().as_str() {
            "" => return None,
            "beginning" | "start" | "earliest" | "oldest" => return Some(Position::Beginning),
            "end" | "latest" | "newest" => return Some(Position::End),
            "now" => return Some(Position::Timestamp(now)),
            "today" => return time(moment::midnight(now, 0)),
            "yesterday" => return time(moment::midnight(now, 1)),
            _ => {}
        }
        if let Some(number) = quantity::whole(text) {
            return (Offset(number) <= Offset::MAX).then_some(Position::Offset(Offset(number)));
        }
        if let Some(number) = text.strip_prefix('@') {
            return time(moment::since_epoch(number.parse().ok()?));
        }
        let before_end = text.strip_prefix('-');
        if let Some(count) = before_end.and_then(quantity::whole) {
            return Some(Position::BeforeEnd(count));
        }
        let age = before_end.unwrap_or(text);
        let age = age.strip_suffix("ago").map_or(age, str::trim_end);
        let age = quantity::duration(age, None).and_then(|age| i64::try_from(age.as_millis()).ok());
        time(age.map(|age| Timestamp(now.0.saturating_sub(age))).or_else(|| moment::parse_time(text)))
    }

    pub(crate) fn to_wire(self) -> control::Position {
        use control::position::At;
        let at = match self {
            Position::Beginning => At::Beginning(true),
            Position::End => At::End(true),
            Position::Offset(offset) => At::Offset(offset.0),
            Position::BeforeEnd(count) => At::BeforeEnd(count),
            Position::Timestamp(timestamp) => At::Timestamp(timestamp.0),
        };
        control::Position { at: Some(at), ..Default::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_000_000_000);

    #[test]
    fn every_form_is_read() {
        let cases = [
            ("beginning", Position::Beginning),
            ("end", Position::End),
            ("18422", Position::Offset(Offset(18422))),
            ("-100", Position::BeforeEnd(100)),
            ("2h", Position::Timestamp(Timestamp(NOW.0 - 7_200_000))),
            ("2h ago", Position::Timestamp(Timestamp(NOW.0 - 7_200_000))),
            ("2 h ago", Position::Timestamp(Timestamp(NOW.0 - 7_200_000))),
            ("2 hours ago", Position::Timestamp(Timestamp(NOW.0 - 7_200_000))),
            ("1 hour 30 minutes", Position::Timestamp(Timestamp(NOW.0 - 5_400_000))),
            ("1h30m", Position::Timestamp(Timestamp(NOW.0 - 5_400_000))),
            ("2013-06-13", Position::Timestamp(Timestamp(1_371_081_600_000))),
            ("2013-06-13T00:01", Position::Timestamp(Timestamp(1_371_081_660_000))),
            ("2013-06-13T00:01:00Z", Position::Timestamp(Timestamp(1_371_081_660_000))),
            ("2013-06-13T02:01:00+02:00", Position::Timestamp(Timestamp(1_371_081_660_000))),
            ("EARLIEST", Position::Beginning),
            ("latest", Position::End),
            ("39,262", Position::Offset(Offset(39_262))),
            ("2hrs", Position::Timestamp(Timestamp(NOW.0 - 7_200_000))),
            ("-10 s", Position::Timestamp(Timestamp(NOW.0 - 10_000))),
            ("@1371081600", Position::Timestamp(Timestamp(1_371_081_600_000))),
            ("@1371081600000", Position::Timestamp(Timestamp(1_371_081_600_000))),
            // NOW is the 12th of January 1970, 13:46:40.
            ("today", Position::Timestamp(Timestamp(11 * 86_400_000))),
            ("yesterday", Position::Timestamp(Timestamp(10 * 86_400_000))),
        ];
        for (text, expected) in cases {
            assert_eq!(Position::parse(text, NOW), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_position_error_lists_the_forms() {
        for text in ["", "-", "ago", "begining", "2x", "h", "99999999999999999999", "2013-13-01", "--5"] {
            let refused = Position::parse(text, NOW);
            assert!(refused.is_err(), "{text:?} gave {refused:?}");
        }
        let error = Position::parse("tomorrow", NOW).expect_err("no such word");
        assert!(error.to_string().contains("beginning, end"), "{error}");
    }
}
