//! Confirmation prompts for destructive commands, shown only on a terminal.

use std::io::{self, BufRead, IsTerminal};

use quire_command::failure::Failure;
use quire_command::output;

/// Returns whether standard input and standard error are terminals.
pub fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks, and returns whether the answer is yes.
pub fn ask_yes_no(question: &str) -> bool {
    eprint!("{} [y/N] ", quire_command::printable::escape_text(question));
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer);
    if !answer.ends_with('\n') {
        output::note("");
    }
    read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// Like [`ask_yes_no`], but returns true without a terminal. It suits only a command that does no more than its arguments say.
pub fn is_confirmed(question: &str) -> bool {
    !is_interactive() || ask_yes_no(question)
}

/// Prints the warnings about a loss that the command foresees. If there are any, fails unless the user accepts them.
///
/// # Errors
/// As [`require_confirmation`].
pub fn accept_warnings(warnings: &[String], yes: bool, what: &str) -> Result<(), Failure> {
    warnings.iter().for_each(|warning| output::note(&format!("warning: {warning}")));
    if warnings.is_empty() || yes { Ok(()) } else { require_confirmation("Continue?", what) }
}

/// Fails unless the user confirms on a terminal; scripts need `--yes`. The error starts with `what`.
///
/// # Errors
/// If the user declines, or there is no terminal.
pub fn require_confirmation(question: &str, what: &str) -> Result<(), Failure> {
    if !is_interactive() {
        return Err(Failure::failed(format!("{what}: there is no terminal to ask on"))
            .hint("to agree without a question: --yes"));
    }
    match ask_yes_no(question) {
        true => Ok(()),
        false => Err(Failure::failed(format!("{what}: not confirmed"))),
    }
}
