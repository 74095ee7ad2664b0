//! Writes the per-scrape metrics as Prometheus text. Their series vanish with their topics and groups.

use std::fmt::{Display, Write};

use quire_protocol::limits;

pub type Labels<'a> = &'a [(&'static str, &'a dyn Display)];

/// A scrape response that is being written.
pub struct Page {
    text: String,
    /// Series beyond [`limits::METRIC_SERIES_MAX`] of their metric.
    dropped: u64,
}

/// One metric that series are added to.
pub struct Family<'a> {
    page: &'a mut Page,
    name: &'static str,
    series: usize,
}

impl Page {
    pub fn appending_to(text: String) -> Page {
        Page { text, dropped: 0 }
    }

    /// Starts a metric: a counter if its name ends in `_total`, else a gauge.
    pub fn add_family(&mut self, name: &'static str, help: &str) -> Family<'_> {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { page: self, name, series: 0 }
    }

    /// Writes a metric without labels.
    pub fn add_scalar(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.add_family(name, help).add(&[], value);
    }

    pub fn finish(mut self) -> String {
        let help = "Series left out of this scrape because their metric has too many.";
        self.add_scalar("quire_series_dropped", help, self.dropped);
        self.text
    }
}

impl Family<'_> {
    pub fn add(&mut self, labels: Labels<'_>, value: impl Display) {
        self.series += 1;
        if self.series > limits::METRIC_SERIES_MAX {
            self.page.dropped += 1;
            return;
        }
        let text = &mut self.page.text;
        text.push_str(self.name);
        for (position, (label, value)) in labels.iter().enumerate() {
            let value = value.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(text, "{}{label}=\"{value}\"", if position == 0 { '{' } else { ',' });
        }
        let _ = writeln!(text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_series_are_bounded() {
        let mut page = Page::appending_to(String::new());
        let mut family = page.add_family("lag", "Help.");
        for partition in 0..limits::METRIC_SERIES_MAX + 3 {
            family.add(&[("group", &"a\"b\\\n"), ("partition", &partition)], 7);
        }
        let text = page.finish();
        assert_eq!(text.lines().nth(2), Some(r#"lag{group="a\"b\\\n",partition="0"} 7"#));
        assert_eq!(text.matches("\nlag{").count(), limits::METRIC_SERIES_MAX);
        assert!(text.ends_with("\nquire_series_dropped 3\n"));
    }
}
