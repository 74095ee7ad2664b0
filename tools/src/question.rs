//! Questions before something is deleted or reset: asked in a terminal only.

use std::io::{self, BufRead, IsTerminal};

use quire_command::failure::Failure;
use quire_command::output;

/// Whether somebody can answer.
pub fn can_be_asked() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks, and returns whether the answer is yes.
pub fn ask(question: &str) -> bool {
    eprint!("{} [y/N] ", quire_command::printable::page(question));
    let mut answer = String::new();
    let read = io::stdin().lock().read_line(&mut answer);
    if !answer.ends_with('\n') {
        output::note("");
    }
    read.is_ok() && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// As [`ask`], where somebody can answer. In a script the answer is yes: commands that ask this way did not ask before.
pub fn is_confirmed(question: &str) -> bool {
    !can_be_asked() || ask(question)
}

/// As [`ask`]; in a script, `--yes` is needed. `what` is what did not happen if the answer is no.
///
/// # Errors
/// If the answer is no, or nobody can be asked.
pub fn agree(question: &str, what: &str) -> Result<(), Failure> {
    if !can_be_asked() {
        return Err(Failure::failed(format!("{what}: there is no terminal to ask on"))
            .hint("to agree without a question: --yes"));
    }
    match ask(question) {
        true => Ok(()),
        false => Err(Failure::failed(format!("{what}: not confirmed"))),
    }
}
