//! `quire man-pages`: a manual page in roff for each command, made from the definitions that `--help` shows.
//!
//! `clap_mangen` does not serve, because it sets examples as prose: `man` wraps them and appends the next sentence, so a copy fails.

use std::path::PathBuf;

use clap::{Arg, Args, Command};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::path_parser;
use quire_command::output;

use crate::help::EXIT_CODES;

/// Where the pages go.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  quire man-pages --out ~/.local/share/man/man1
  man quire-topic-create")]
pub struct ManPagesArgs {
    /// The directory for the pages; it is created if it is missing
    #[arg(long, value_name = "DIR", value_parser = path_parser())]
    out: PathBuf,
}

/// Writes `quire.1`, `quire-topic.1`, `quire-topic-create.1` and so on.
///
/// # Errors
/// If the directory or a page cannot be written.
pub fn run(args: &ManPagesArgs, command: Command) -> Result<Exit, Failure> {
    let pages = render_pages(command);
    let unwritable = |error| Failure::folder(&args.out, &error);
    std::fs::create_dir_all(&args.out).map_err(unwritable)?;
    for (name, page) in &pages {
        std::fs::write(args.out.join(format!("{name}.1")), page).map_err(unwritable)?;
    }
    output::note(&format!("{} manual pages written to {}", pages.len(), args.out.display()));
    Ok(Exit::Done)
}

fn render_pages(mut command: Command) -> Vec<(String, String)> {
    // This gives subcommands their full names and the global options.
    command.build();
    let (mut pages, mut pending) = (Vec::new(), vec![&command]);
    while let Some(command) = pending.pop() {
        pages.push((page_name(command), render_page(command)));
        pending.extend(subcommands(command));
    }
    pages
}

fn render_page(command: &Command) -> String {
    let name = page_name(command);
    let mut lines = vec![
        format!(".TH {} 1 \"\" \"Quire {}\"", to_roff(&name.to_uppercase()), env!("CARGO_PKG_VERSION")),
        // Hyphenation would split flags and paths. The register keeps it off after an example.
        ".nr HY 0\n.nh\n.ad l".to_owned(),
    ];
    let mut section = |title: &str, body: Vec<String>| {
        if !body.is_empty() {
            lines.push(format!(".SH {title}"));
            lines.extend(body);
        }
    };
    section("NAME", vec![format!("{} \\- {}", to_roff(&name), about(command))]);
    let usage = command.clone().render_usage().to_string();
    let forms = usage.trim_start_matches("Usage:").lines().map(|form| to_roff(form.trim()));
    section("SYNOPSIS", vec![forms.collect::<Vec<_>>().join("\n.br\n")]);
    let texts = [command.get_long_about(), command.get_after_long_help().or(command.get_after_help())];
    section(
        "DESCRIPTION",
        texts.iter().flatten().flat_map(|text| render_paragraphs(&text.to_string())).collect(),
    );
    let entry = |command| format!(".TP\n.BR {} (1)\n{}", to_roff(&page_name(command)), about(command));
    section("COMMANDS", subcommands(command).map(entry).collect());

    let shown = || command.get_arguments().filter(|arg| !arg.is_hide_set());
    let mut titles = vec!["ARGUMENTS".to_owned(), "OPTIONS".to_owned()];
    for title in shown().map(heading) {
        if !titles.contains(&title) {
            titles.push(title);
        }
    }
    for title in titles {
        section(&title, shown().filter(|arg| heading(arg) == title).map(argument_entry).collect());
    }
    let words: Vec<_> = command.get_bin_name().unwrap_or_default().split(' ').collect();
    match words.split_last() {
        Some((_, parent)) if !parent.is_empty() => {
            section("SEE ALSO", vec![format!(".BR {} (1)", to_roff(&parent.join("-")))]);
        }
        _ => section("EXIT STATUS", vec![to_roff(EXIT_CODES)]),
    }
    lines.join("\n") + "\n"
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn page_name(command: &Command) -> String {
    command.get_bin_name().unwrap_or(command.get_name()).replace(' ', "-")
}

fn about(command: &Command) -> String {
    to_roff(&command.get_about().map(ToString::to_string).unwrap_or_default())
}

fn heading(arg: &Arg) -> String {
    arg.get_help_heading().unwrap_or(if arg.is_positional() { "Arguments" } else { "Options" }).to_uppercase()
}

fn argument_entry(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("-{short}, "));
    let mut lines = vec![format!(".TP\n\\fB{}\\fR", to_roff(&format!("{}{arg}", short.unwrap_or_default())))];
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut facts: Vec<String> = help.lines().map(|line| line.trim().to_owned()).collect();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set() && !arg.is_hide_possible_values_set());
        let values: Vec<_> = values
            .map(|value| match value.get_help() {
                Some(help) => format!("{} ({help})", value.get_name()),
                None => value.get_name().to_owned(),
            })
            .collect();
        if !values.is_empty() {
            facts.push(format!("Possible values: {}", values.join(", ")));
        }
        let defaults: Vec<_> = arg.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() && !arg.is_hide_default_value_set() {
            facts.push(format!("Default: {}", defaults.join(",")));
        }
    }
    facts.extend(arg.get_env().map(|name| format!("Environment variable: {}", name.to_string_lossy())));
    let facts: Vec<_> = facts.iter().filter(|fact| !fact.is_empty()).map(|fact| to_roff(fact)).collect();
    lines.push(facts.join("\n.br\n"));
    lines.join("\n")
}

/// Prose is filled. Lines that begin with a space are examples, and keep their line breaks.
fn render_paragraphs(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for paragraph in text.split("\n\n") {
        lines.push(".PP".to_owned());
        let all: Vec<_> = paragraph.lines().collect();
        for run in all.chunk_by(|one, next| one.starts_with(' ') == next.starts_with(' ')) {
            let text = run.iter().map(|line| to_roff(line)).collect::<Vec<_>>().join("\n");
            lines.push(if run[0].starts_with(' ') { format!(".EX\n{text}\n.EE") } else { text });
        }
    }
    lines
}

/// One line of text for roff. Hyphens and quotes stay ASCII, so that a shell accepts a copied example.
fn to_roff(line: &str) -> String {
    // In roff, a line that starts with a dot would be read as a command.
    let mut roff = String::from(if line.starts_with('.') { "\\&" } else { "" });
    for character in line.chars() {
        match character {
            '\\' => roff.push_str("\\e"),
            '-' => roff.push_str("\\-"),
            '\'' => roff.push_str("\\(aq"),
            '`' => roff.push_str("\\(ga"),
            '~' => roff.push_str("\\(ti"),
            '^' => roff.push_str("\\(ha"),
            ' '..='~' => roff.push(character),
            other => roff.push_str(&format!("\\[u{:04X}]", u32::from(other))),
        }
    }
    roff
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_of(name: &str) -> String {
        render_pages(crate::args::command()).into_iter().find(|(found, _)| found == name).expect(name).1
    }

    #[test]
    fn text_is_never_read_as_roff() {
        assert_eq!(to_roff(".aside '%s\\n' --to ~ µs"), r"\&.aside \(aq%s\en\(aq \-\-to \(ti \[u00B5]s");
    }

    #[test]
    fn examples_keep_their_lines() {
        let roff = render_paragraphs("One\ntwo.\n\nExamples:\n  quire a\n  quire b\nThree.").join("\n");
        assert_eq!(roff, ".PP\nOne\ntwo.\n.PP\nExamples:\n.EX\n  quire a\n  quire b\n.EE\nThree.");
    }

    #[test]
    fn a_page_has_the_visible_options_of_its_command() {
        let page = page_of("quire-broker");
        for expected in [
            ".SH SYNOPSIS\nquire broker [OPTIONS]",
            r"\fB\-c, \-\-config <FILE>\fR",
            "Environment variable: QUIRE_JOIN_TOKEN",
            ".SH GLOBAL OPTIONS\n.TP\n\\fB\\-\\-profile <NAME>",
        ] {
            assert!(page.contains(expected), "{expected} is missing in {page}");
        }
        assert!(!page.contains(r"stop\-on\-eof"), "{page}");
        assert!(page_of("quire-completions").contains("Possible values: bash, "));
    }

    #[test]
    fn pages_refer_to_their_subcommands_and_their_parent() {
        assert!(page_of("quire").contains(r".BR quire\-cluster (1)"));
        assert!(page_of("quire-cluster-authority").contains(r".BR quire\-cluster\-authority\-rotate (1)"));
        assert!(page_of("quire-cluster-authority-rotate").ends_with(".BR quire\\-cluster\\-authority (1)\n"));
    }
}
