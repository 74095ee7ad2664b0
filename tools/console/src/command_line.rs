//! Builds the `quire` command that does the same as a view or a change.

use std::fmt::Display;

use maud::{Markup, Render, html};
use quire_command::choice::ClusterChoice;
use quire_command::output::{shell_option, shell_quote};

/// A shell command. It renders as a block with a button that copies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLine {
    /// The text before `quire`, such as a pipe into it.
    input: String,
    words: Vec<String>,
    /// Arguments that start with a hyphen, and all after them. They follow `--`.
    trailing: Vec<String>,
}

impl CommandLine {
    /// Starts `quire SUBCOMMAND` with the flags that select the console's cluster.
    pub fn new(choice: &ClusterChoice, subcommand: &str) -> CommandLine {
        let line =
            CommandLine { input: String::new(), words: vec!["quire".to_owned()], trailing: Vec::new() };
        let mut line = line
            .optional("--profile", choice.profile.as_ref())
            .optional("--broker", choice.broker_address.as_ref())
            .optional("--transport", choice.transport.map(|transport| transport.name()));
        line.words.push(subcommand.to_owned());
        line
    }

    /// Adds a positional argument.
    pub fn argument(mut self, value: impl Display) -> CommandLine {
        let value = value.to_string();
        match value.starts_with('-') || !self.trailing.is_empty() {
            true => self.trailing.push(shell_quote(&value)),
            false => self.words.push(shell_quote(&value)),
        }
        self
    }

    /// Adds a flag without a value if `is_set`.
    pub fn flag(mut self, name: &str, is_set: bool) -> CommandLine {
        self.words.extend(is_set.then(|| name.to_owned()));
        self
    }

    /// Adds a flag with its value.
    pub fn option(mut self, name: &str, value: impl Display) -> CommandLine {
        self.words.push(shell_option(name, &value.to_string()));
        self
    }

    /// Adds a flag if it has a value.
    pub fn optional(self, name: &str, value: Option<impl Display>) -> CommandLine {
        value.into_iter().fold(self, |line, value| line.option(name, value))
    }

    /// Feeds `text` to the command's standard input.
    pub fn with_input(mut self, text: &str) -> CommandLine {
        self.input = format!("printf %s {} | ", shell_quote(text));
        self
    }
}

impl Display for CommandLine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}{}", self.input, self.words.join(" "))?;
        if self.trailing.is_empty() { Ok(()) } else { write!(f, " -- {}", self.trailing.join(" ")) }
    }
}

impl Render for CommandLine {
    fn render(&self) -> Markup {
        html! {
            .command {
                pre tabindex="0" { code { (self.to_string()) } }
                button.quiet type="button" data-copy { "Copy" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::is_invisible;

    #[test]
    fn a_command_names_the_profile_and_keeps_hyphens_out_of_the_flags() {
        let choice = ClusterChoice { profile: Some("my prod".into()), ..ClusterChoice::default() };
        let line =
            CommandLine::new(&choice, "group reset").argument("-g").option("--shift", -5).flag("--yes", true);
        assert_eq!(line.to_string(), "quire --profile 'my prod' group reset --shift='-5' --yes -- '-g'");
    }

    #[test]
    fn the_shell_reads_back_every_quoted_word() {
        for word in ["plain", "", "it's $(date) `date`", "a\nb\\n'\u{202e}c\u{1b}[0m", "größe *"] {
            let quoted = shell_quote(word);
            assert!(!quoted.chars().any(is_invisible), "{quoted:?}");
            let mut bash = std::process::Command::new("bash");
            let printed = bash.args(["-c", &format!("printf %s {quoted}")]).output().expect("bash runs");
            assert_eq!(String::from_utf8_lossy(&printed.stdout), word);
        }
    }
}
