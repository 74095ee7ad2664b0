//! The `quire` commands that messages advise.
//!
//! Every advised command is a [`Command`], which quotes its values for a shell. A house test finds one that is written into a string.
//! A command names no cluster until the command line adds the flags of its own invocation with [`Command::for_cluster`].
//!
//! A message that advises commands is a [`Sentence`]. It crosses the wire as its complete text, with its commands in an [`Advice`].

mod sentence;

use std::fmt::Display;

pub use crate::rpc::advice::Advice;
pub use sentence::Sentence;

/// Builds a [`Command`] from its words after `quire`. Each `{}` takes one value, which stays one word:
/// `command!("topic alter {} --config retention.ms={}", topic, ms)`.
#[macro_export]
macro_rules! command {
    ($template:literal $(, $value:expr)* $(,)?) => {{
        // The compiler compares the number of values with the template.
        let _ = || format!($template $(, { let _ = stringify!($value); "" })*);
        // The statement drops the references, which a future could not hold across an await. A `str` needs the second `&`.
        let command = $crate::advice::Command::from_template($template, &[$(&&$value),*]);
        command
    }};
}

/// The subcommands that use no profile, or that give `--profile` another meaning.
const WITHOUT_CLUSTER: &[&str] = &[
    "bench",
    "broker",
    "cluster profile --data",
    "cluster recover",
    "completions",
    "demo",
    "dev",
    "drill",
    "health",
    "log",
    "man-pages",
    "profile list",
    "profile remove",
    "profile use",
];
/// A value that ends with one of these is quoted, because a reader would take it for the sentence's punctuation.
const PUNCTUATION: [char; 4] = [',', ';', '.', ':'];

/// A command that a user can paste into a shell.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Command {
    /// The words after `quire`, already quoted.
    words: Vec<String>,
    /// An argument that starts with a hyphen, and all arguments after it. They follow `--`.
    trailing: Vec<String>,
}

impl Command {
    /// Starts `quire SUBCOMMAND`.
    pub fn new(subcommand: &str) -> Command {
        Command::default().flags(subcommand)
    }

    /// Use [`command!`](crate::command). Arguments must come before the flags.
    #[doc(hidden)]
    pub fn from_template(template: &str, values: &[&dyn Display]) -> Command {
        let mut values = values.iter();
        let mut words = template.split_whitespace().peekable();
        let mut fill = |word: &str| {
            let mut parts = word.split("{}");
            let first = parts.next().unwrap_or_default().to_owned();
            parts.fold(first, |filled, part| {
                let value = values.next().expect("the macro has counted the values");
                format!("{filled}{value}{part}")
            })
        };

        let mut command = Command::default();
        while let Some(word) = words.next() {
            command = match words.next_if(|next| word.starts_with('-') && next.contains("{}")) {
                Some(value) => command.option(word, fill(value)),
                None if word.contains("{}") => command.argument(fill(word)),
                None => command.flags(word),
            };
        }
        command
    }

    /// Adds a positional argument.
    #[must_use]
    pub fn argument(mut self, value: impl Display) -> Command {
        let value = value.to_string();
        match value.starts_with('-') || !self.trailing.is_empty() {
            true => self.trailing.push(shell_quote(&value)),
            false => self.words.push(shell_quote(&value)),
        }
        self
    }

    /// Adds a flag with its value.
    #[must_use]
    pub fn option(self, flag: &str, value: impl Display) -> Command {
        self.flags(&shell_option(flag, &value.to_string()))
    }

    /// Adds words that need no quoting, or that come from [`shell_option`].
    #[must_use]
    pub fn flags(mut self, quoted: &str) -> Command {
        let quoted = quoted.trim();
        if !quoted.is_empty() {
            self.words.push(quoted.to_owned());
        }
        self
    }

    /// Adds the flags that select a cluster, unless the command uses none or names its own.
    #[must_use]
    pub fn for_cluster(self, cluster_flags: &str) -> Command {
        let is_local = WITHOUT_CLUSTER.iter().any(|subcommand| self.starts_with(subcommand));
        let is_complete = self.words.iter().any(|word| {
            let flag = word.split([' ', '=']).next().unwrap_or_default();
            matches!(flag, "--profile" | "--broker" | "--transport" | "--help")
        });
        if is_local || is_complete { self } else { self.flags(cluster_flags) }
    }

    /// Whether these are the first words after `quire`.
    pub fn starts_with(&self, words: &str) -> bool {
        format!("{} ", self.words.join(" ")).starts_with(&format!("{words} "))
    }

    fn text(&self) -> String {
        let mut words = vec!["quire"];
        words.extend(self.words.iter().map(String::as_str));
        if !self.trailing.is_empty() {
            words.push("--");
            words.extend(self.trailing.iter().map(String::as_str));
        }
        words.join(" ")
    }
}

/// Returns a flag with its value. A value that starts with a hyphen follows `=`.
pub fn shell_option(flag: &str, value: &str) -> String {
    format!("{flag}{}{}", if value.starts_with('-') { '=' } else { ' ' }, shell_quote(value))
}

/// Shell-quotes a name if needed, for commands that users copy. Invisible characters become escapes of bash and zsh, so the command
/// contains no hidden text.
pub fn shell_quote(name: &str) -> String {
    if name.contains(is_invisible) {
        let escape = |c: char| match c {
            '\n' | '\t' | '\r' | '\\' | '\'' => c.escape_default().to_string(),
            c if is_invisible(c) => c.to_string().bytes().map(|byte| format!("\\x{byte:02x}")).collect(),
            c => c.to_string(),
        };
        return format!("$'{}'", name.chars().map(escape).collect::<String>());
    }
    let is_ambiguous = name.is_empty() || name.starts_with('-') || name.ends_with(PUNCTUATION);
    match name.chars().all(is_plain) && !is_ambiguous {
        true => name.to_owned(),
        false => format!("'{}'", name.replace('\'', "'\\''")),
    }
}

/// Whether a character is a control character, or changes how others are shown without being visible itself.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{ad}' | '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// The ellipsis stands for a value that the user chooses.
fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "-_./:,@%+=…".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_the_shell() {
        let quoted = ["billing-2", "sp ace", "it's", "", "a\n\x1b[1m'"].map(shell_quote);
        assert_eq!(quoted, ["billing-2", "'sp ace'", r"'it'\''s'", "''", r"$'a\n\x1b[1m\''"]);
        for (command, expected) in [
            (command!("group reset {} --to end", "g"), "quire group reset g --to end"),
            (command!("group reset {} --to end", "-g"), "quire group reset --to end -- '-g'"),
            (command!("topic describe {}", "orders-1"[..6]), "quire topic describe orders"),
            (command!("consume t --group {}", "-g"), "quire consume t --group='-g'"),
            (command!("topic alter t --config a={}", "b c"), "quire topic alter t --config 'a=b c'"),
        ] {
            assert_eq!(command.to_string(), expected);
        }
    }
}
