//! Progress bars on standard error, shown only on a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use crate::output;

/// The bar's message appears only after this time.
const MESSAGE_DELAY: Duration = Duration::from_millis(400);
const TICKS_PER_SECOND: u8 = 10;
/// The width of the demo's bars, in characters.
const BAR_WIDTH: usize = 20;

/// A progress bar that disappears when the work is done. Clones share the bar.
#[derive(Clone)]
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// Creates a bar labelled `name` that counts up to `total`.
    pub fn with_total(name: &str, total: u64) -> Progress {
        let bar = new_bar(Some(total));
        let template =
            format!("{{prefix:8}} {{bar:{BAR_WIDTH}.green/238}} {{human_pos}} / {{human_len}}   {{elapsed}}");
        bar.set_style(style(&template));
        bar.set_prefix(name.to_owned());
        Progress { bar }
    }

    /// Creates a bar for an input of `total` bytes, or a spinner if the length is unknown.
    pub fn for_input(total: Option<u64>) -> Progress {
        let bar = new_bar(total);
        bar.set_style(style(match total {
            Some(_) => "{bar:20.green/238} {percent:>3} %  {binary_bytes} of {binary_total_bytes}  {msg}",
            None => "{spinner} {binary_bytes}  {msg}",
        }));
        Progress { bar }
    }

    /// Creates a spinner that shows only its message.
    pub fn spinner() -> Progress {
        Progress { bar: new_bar(None).with_style(style("{spinner} {msg}")) }
    }

    /// Returns whether nothing is drawn, because standard error is not a terminal.
    pub fn is_hidden(&self) -> bool {
        self.bar.is_hidden()
    }

    /// Sets the position.
    pub fn set_position(&self, position: u64) {
        self.bar.set_position(position);
    }

    /// Adds to the position.
    pub fn advance(&self, count: u64) {
        self.bar.inc(count);
    }

    /// Sets the position and the message.
    pub fn set_position_with(&self, position: u64, message: impl FnOnce() -> String) {
        self.bar.set_position(position);
        if !self.bar.is_hidden() && self.bar.elapsed() > MESSAGE_DELAY {
            self.bar.set_message(message());
        }
    }

    /// Writes a line to standard error, above the bar.
    pub fn note(&self, text: &str) {
        self.bar.suspend(|| output::note(text));
    }

    /// Removes the bar from the screen.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }
}

/// Returns the full bar that the demo prints after a finished step.
pub fn full_bar() -> String {
    "━".repeat(BAR_WIDTH)
}

fn new_bar(total: Option<u64>) -> ProgressBar {
    // indicatif hides the bar if standard error is not a terminal.
    ProgressBar::with_draw_target(total, ProgressDrawTarget::stderr_with_hz(TICKS_PER_SECOND))
}

fn style(template: &str) -> ProgressStyle {
    let style = ProgressStyle::with_template(template).expect("templates are constants that the tests build");
    style.progress_chars(if output::locale_has_unicode() { "━╸━" } else { "=>-" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_template_is_valid() {
        for progress in [
            Progress::with_total("produce", 5),
            Progress::for_input(Some(5)),
            Progress::for_input(None),
            Progress::spinner(),
        ] {
            progress.set_position(3);
            progress.set_position_with(4, || "four".to_owned());
            progress.clear();
        }
        assert_eq!(full_bar().chars().count(), BAR_WIDTH);
    }
}
