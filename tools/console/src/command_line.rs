//! Builds the `quire` command that does the same as a view or a change.

use std::fmt::Display;

use maud::{Output, ToHtml, html};
use quire_command::choice::ClusterChoice;
use quire_protocol::advice::{Command, shell_quote};

/// A shell command. It renders as a block with a button that copies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandLine {
    /// The text before `quire`, such as a pipe into it.
    input: String,
    command: Command,
    cluster_flags: String,
}

impl CommandLine {
    /// Starts `quire SUBCOMMAND`, with the flags that select the console's cluster.
    pub fn new(choice: &ClusterChoice, subcommand: &str) -> CommandLine {
        CommandLine::of(choice, Command::new(subcommand))
    }

    /// Adds the flags that select the console's cluster to a command.
    pub fn of(choice: &ClusterChoice, command: Command) -> CommandLine {
        CommandLine { input: String::new(), command, cluster_flags: choice.shell_flags() }
    }

    /// Adds a positional argument.
    pub fn argument(self, value: impl Display) -> CommandLine {
        CommandLine { command: self.command.argument(value), ..self }
    }

    /// Adds a flag without a value if `is_set`.
    pub fn flag(self, name: &str, is_set: bool) -> CommandLine {
        CommandLine { command: self.command.flags(if is_set { name } else { "" }), ..self }
    }

    /// Adds a flag with its value.
    pub fn option(self, name: &str, value: impl Display) -> CommandLine {
        CommandLine { command: self.command.option(name, value), ..self }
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
        write!(f, "{}{}", self.input, self.command.clone().for_cluster(&self.cluster_flags))
    }
}

impl ToHtml for CommandLine {
    fn append_html_to(&self, output: &mut Output) {
        output.push(html! {
            .command {
                pre tabindex="0" { code { (self.to_string()) } }
                button.quiet type="button" data-copy { "Copy" }
            }
        });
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
        assert_eq!(line.to_string(), "quire group reset --shift='-5' --yes --profile 'my prod' -- '-g'");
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
