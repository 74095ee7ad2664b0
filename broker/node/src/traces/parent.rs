//! The `traceparent` header of W3C Trace Context.

use std::fmt;

use quire_base::hex::{hex, unhex};
use quire_base::random::random;

/// Identifies a span to its children.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TraceParent {
    pub trace: [u8; 16],
    pub span: [u8; 8],
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl TraceParent {
    /// The name of the header.
    pub const HEADER: &str = "traceparent";

    /// Creates the first span of a new trace.
    pub fn root() -> TraceParent {
        TraceParent { trace: random(), span: random(), is_sampled: true }
    }

    /// Creates a new span in the same trace.
    #[must_use]
    pub fn child(self) -> TraceParent {
        TraceParent { span: random(), ..self }
    }

    /// Parses a header; `None` if it must be ignored. Later versions of the format may have more fields.
    pub fn parse(value: &[u8]) -> Option<TraceParent> {
        fn parse_hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
            unhex(str::from_utf8(digits).ok()?).filter(|_| !digits.iter().any(u8::is_ascii_uppercase))
        }
        let mut fields = value.trim_ascii().split(|byte| *byte == b'-');
        let [version] = parse_hex(fields.next()?)?;
        let (trace, span, [flags]) =
            (parse_hex(fields.next()?)?, parse_hex(fields.next()?)?, parse_hex(fields.next()?)?);
        let is_known = version != 0xff && (version > 0 || fields.next().is_none());
        (is_known && trace != [0; 16] && span != [0; 8]).then_some(TraceParent {
            trace,
            span,
            is_sampled: flags & 1 == 1,
        })
    }

    /// Returns the trace id in hexadecimal.
    pub fn trace_id(&self) -> String {
        hex(&self.trace)
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-{:02x}", self.trace_id(), hex(&self.span), u8::from(self.is_sampled))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_the_standard_demands() {
        let sampled = |text: &str| {
            let text = text.replace('T', "SS").replace('S', "0123456789abcdef").replace('Z', &"0".repeat(16));
            TraceParent::parse(text.as_bytes()).map(|parent| parent.is_sampled)
        };
        assert_eq!(
            ["00-T-S-01", " 00-T-S-03", "07-T-S-01-more", "00-T-S-02"].map(sampled),
            [true, true, true, false].map(Some)
        );
        for bad in [
            "",
            "00-T-S",
            "00-T-S-01-",
            "ff-T-S-01",
            "00-ZZ-S-01",
            "00-T-Z-01",
            "00-S-S-01",
            "00-T-S-0B",
            "07-T-S-01x",
            "00-T-S-é",
        ] {
            assert_eq!(sampled(bad), None, "{bad}");
        }
        let root = TraceParent::root();
        assert_eq!(TraceParent::parse(root.to_string().as_bytes()), Some(root));
    }
}
