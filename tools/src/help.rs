//! Lays out `--help`: the top-level page with grouped commands, and the text below each command's options.

use clap::Command;
use quire_command::output;

/// The width if the output is not a terminal.
const WIDTH_DEFAULT: usize = 100;
/// Longer lines are hard to read.
const WIDTH_MAX: usize = 110;
/// Where the descriptions of commands start on the first page.
const INDENT: usize = 15;

/// The exit codes that all commands share.
pub const EXIT_CODES: &str = "0 done, 1 failed, 2 usage, 3 unreachable, 4 refused, 130 interrupted";

/// The order in which the first page shows the commands.
const COMMAND_GROUPS: &[(&str, &[&str])] = &[
    ("Start here", &["demo", "dev", "console"]),
    ("Events", &["produce", "consume", "get", "replay", "topic", "group", "transaction"]),
    (
        "Operations",
        &[
            "broker",
            "cluster",
            "profile",
            "ping",
            "health",
            "user",
            "acl",
            "quota",
            "apply",
            "audit",
            "kafka",
            "mirror",
            "archive",
            "completions",
            "man-pages",
        ],
    ),
    ("Proof", &["drill", "bench", "log"]),
];

/// clap's template without the after-help text, because clap would wrap examples that users copy.
const TEMPLATE: &str = "{before-help}{about-with-newline}\n{usage-heading} {usage}\n\n{all-args}\n\n";

/// Adds help pages that fit the terminal's width.
pub fn add_help_pages(command: Command) -> Command {
    let width = output::line_width().unwrap_or(WIDTH_DEFAULT).min(WIDTH_MAX);
    let first_page = top_level_help(&command, width);
    with_after_help(command, width).override_help(first_page)
}

fn with_after_help(command: Command, width: usize) -> Command {
    let command = command.mut_subcommands(|command| with_after_help(command, width));
    match command.get_after_help().map(ToString::to_string) {
        Some(text) => command.help_template(format!("{TEMPLATE}{}", wrap_paragraphs(&text, width))),
        None => command,
    }
}

fn top_level_help(command: &Command, width: usize) -> String {
    let idea = wrap_words("Quire: an event log whose acknowledgements are on disk.", width).join("\n");
    let mut page = format!("{idea}\n\nUsage: quire <COMMAND>\n");
    for (title, names) in COMMAND_GROUPS {
        page.push_str(&format!("\n{title}\n"));
        for name in *names {
            let about = command.find_subcommand(name).and_then(|found| found.get_about());
            let about = about.map(ToString::to_string).unwrap_or_default();
            let about = wrap_words(&about, width.saturating_sub(INDENT)).join(&format!("\n{:INDENT$}", ""));
            page.push_str(&format!("  {name:<12} {about}\n"));
        }
    }
    page.push('\n');
    for line in [
        "Everywhere: --profile NAME, --broker HOST:PORT, -v, --help; --json where the answer is data",
        &format!("Exit codes: {EXIT_CODES}"),
    ] {
        page.push_str(&format!("{}\n", wrap_words(line, width).join("\n")));
    }
    page.push_str("\nNew here?  quire demo\n");
    page
}

/// Wraps paragraphs to `width`. Lines that start with a space are examples and stay unchanged.
fn wrap_paragraphs(text: &str, width: usize) -> String {
    let mut lines = Vec::new();
    let mut paragraph = String::new();
    for line in text.lines().chain([""]) {
        let is_prose = !line.is_empty() && !line.starts_with(' ');
        if is_prose {
            paragraph.push_str(line);
            paragraph.push(' ');
            continue;
        }
        lines.extend(wrap_words(&std::mem::take(&mut paragraph), width));
        lines.push(line.to_owned());
    }
    lines.join("\n")
}

/// Wraps words to `width`. A longer word gets its own line.
fn wrap_words(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn every_command_is_in_one_help_group() {
        let mut grouped: Vec<&str> =
            COMMAND_GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.sort_unstable();
        let command = Cli::command();
        let mut known: Vec<&str> =
            command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
        known.sort_unstable();
        assert_eq!(grouped, known);
    }

    #[test]
    fn a_summary_that_lists_subcommands_names_all_of_them() {
        let mut lists = 0;
        for command in Cli::command().get_subcommands() {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let words = Vec::from_iter(about.split([' ', ',', ':']));
            let names = command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
            let (named, missing): (Vec<_>, Vec<_>) = names.partition(|name| words.contains(name));

            // A sentence may use one subcommand's name as a word.
            if named.len() > 1 {
                assert!(missing.is_empty(), "the summary of {} omits {missing:?}", command.get_name());
                lists += 1;
            }
        }
        assert!(lists > 5, "the lists were found");
    }

    #[test]
    fn the_first_page_begins_with_where_to_start_and_fits() {
        let page = top_level_help(&Cli::command(), 100);
        assert!(page.starts_with(
            "Quire: an event log whose acknowledgements are on disk.\n\n\
             Usage: quire <COMMAND>\n\n\
             Start here\n  \
             demo         produce, consume and replay 11,045 real departures on a throwaway broker\n"
        ));
        for width in [50, 80] {
            let page = top_level_help(&Cli::command(), width);
            assert!(page.lines().all(|line| line.chars().count() <= width), "{page}");
        }
    }

    #[test]
    fn paragraphs_fit_the_terminal_and_examples_stay_whole() {
        let text = "One two three\nfour five.\n\nExamples:\n  quire produce t --key-separator : < users.txt";
        let narrow =
            "One two\nthree four\nfive.\n\nExamples:\n  quire produce t --key-separator : < users.txt\n";
        assert_eq!(wrap_paragraphs(text, 10), narrow);
        assert_eq!(wrap_paragraphs(text, 100).lines().next(), Some("One two three four five."));
    }

    /// Braces in an example must not be read as template tags.
    #[test]
    fn pages_have_their_text_below_the_options() {
        fn check(command: &mut Command) {
            if let Some(text) = command.get_after_help().map(ToString::to_string) {
                let page = command.render_help().to_string();
                for line in wrap_paragraphs(&text, 60).lines() {
                    assert!(page.contains(line), "{line:?} is missing in {page}");
                }
            }
            command.get_subcommands_mut().for_each(check);
        }
        let mut command = with_after_help(Cli::command(), 60);
        command.build();
        check(&mut command);
    }
}
