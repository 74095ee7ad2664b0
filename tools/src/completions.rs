//! `quire completions SHELL`

use clap::Args;
use clap_complete::Shell;
use quire_command::failure::{Exit, Failure};
use quire_command::output;

/// Prints a completion script: bash: quire completions bash > ~/.local/share/bash-completion/completions/quire
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire completions bash > ~/.local/share/bash-completion/completions/quire
  quire completions zsh > \"${fpath[1]}/_quire\"
  quire completions fish > ~/.config/fish/completions/quire.fish")]
pub struct CompletionsArgs {
    /// The shell to print them for
    shell: Shell,
}

/// Writes the completion script to standard output.
///
/// # Errors
/// If the write fails.
pub fn run(args: &CompletionsArgs, mut command: clap::Command) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "quire", &mut script);
    output::print(&String::from_utf8_lossy(&script))?;
    Ok(Exit::Done)
}
