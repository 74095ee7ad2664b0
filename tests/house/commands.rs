//! The manual has every command with its options, and names no command, flag or broker option that does not exist.

use std::collections::BTreeMap;

use clap::{Arg, Command};
use quire_tests::repository::shipped_files;

use crate::generated::{assert_generated, code_spans, manual_pages, read, table};

/// Options that several commands take with the same meaning.
const SHARED_OPTIONS: &[&str] = &[
    "contains",
    "field",
    "from",
    "header",
    "json",
    "key",
    "key-message",
    "key-schema",
    "parse-json",
    "partition",
    "password-file",
    "schema-path",
    "schema-registry",
    "value-message",
    "value-schema",
    "yes",
];

/// A repeated help text of this many words is replaced by a link. A shorter one is quicker to read again.
const LINKED_HELP_WORDS_MIN: usize = 12;

fn command_line() -> Command {
    let mut command = quire::args::command();
    command.build();
    command
}

#[test]
fn the_manual_has_each_command_with_its_options() {
    let root = command_line();
    let commands = leaf_commands(&root, "quire");
    let shared = shared_options(&commands);

    let mut page = command_index(&root);
    page += &format!("\n## Global options\n\n{}", options_table(root.get_arguments(), &[]));
    page += "\n## Shared options\n\nEach command names those that it takes.\n\n";
    page += &options_table(shared.values().copied(), &[]);

    let mut first_with = BTreeMap::new();
    for (index, (path, command)) in commands.iter().enumerate() {
        page += &format!("\n## {path}\n\n{}.\n", purpose(command));
        let args = own_arguments(command);
        let full_text = describe_arguments(&args, &shared, &[]);
        let first = *first_with.entry(full_text).or_insert(path);
        if args.len() >= 10 && first != path {
            page += &format!("\nThe same options as `{first}`.\n");
        } else {
            page += &describe_arguments(&args, &shared, &commands[..index]);
        }
    }
    assert_generated("docs/commands.md", "commands", &page);
}

/// A list with a line for each top-level command, which links to its subcommands.
fn command_index(root: &Command) -> String {
    let link = |text: &str, path: &str| format!("[{text}](#{})", path.replace(' ', "-"));
    let mut index = String::new();
    for command in root.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help") {
        let name = command.get_name();
        let path = format!("quire {name}");
        if command.has_subcommands() {
            let leaves = leaf_commands(command, &path);
            let links: Vec<_> = leaves.iter().map(|(leaf, _)| link(&leaf[path.len() + 1..], leaf)).collect();
            index += &format!("- {name}: {}\n", links.join(", "));
        } else {
            index += &format!("- {}\n", link(name, &path));
        }
    }
    index
}

fn purpose(command: &Command) -> String {
    let mut about = command.get_about().map(ToString::to_string).unwrap_or_default();
    if let Some(first) = about.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    escape_markdown(&about)
}

/// The options that the page explains once, by name. Each has the meaning that most commands give it.
fn shared_options<'a>(commands: &[(String, &'a Command)]) -> BTreeMap<&'static str, &'a Arg> {
    let args: Vec<&Arg> = commands.iter().flat_map(|&(_, command)| own_arguments(command)).collect();
    let mut shared = BTreeMap::new();
    for &name in SHARED_OPTIONS {
        let named: Vec<&Arg> = args.iter().copied().filter(|arg| arg.get_long() == Some(name)).collect();
        let count_uses = |arg: &Arg| named.iter().filter(|other| is_same_option(arg, other)).count();
        let usual = named.iter().copied().max_by_key(|arg| count_uses(arg));
        shared.insert(name, usual.expect(name));
    }
    shared
}

/// A table of a command's arguments, and the names of its shared options.
fn describe_arguments(
    args: &[&Arg],
    shared: &BTreeMap<&str, &Arg>,
    earlier: &[(String, &Command)],
) -> String {
    let (mut rows, mut names) = (Vec::new(), Vec::new());
    for &arg in args {
        let name = arg.get_long().unwrap_or_default();
        if shared.get(name).is_some_and(|usual| is_same_option(arg, usual)) {
            names.push(format!("`--{name}`"));
        } else {
            rows.push(arg);
        }
    }

    let mut text = String::new();
    if rows.len() == 1 {
        text += &format!("\n{}: {}\n", flag_syntax(rows[0]), help_or_link(rows[0], earlier));
    } else if !rows.is_empty() {
        text += &format!("\n{}", options_table(rows.into_iter(), earlier));
    }
    if !names.is_empty() {
        text += &format!("\n[Shared options](#shared-options): {}\n", names.join(", "));
    }
    text
}

fn own_arguments(command: &Command) -> Vec<&Arg> {
    let is_own = |arg: &&Arg| !arg.is_global_set() && !arg.is_hide_set() && !is_built_in(arg);
    command.get_arguments().filter(is_own).collect()
}

fn is_same_option(one: &Arg, other: &Arg) -> bool {
    flag_syntax(one) == flag_syntax(other) && flag_help(one) == flag_help(other)
}

/// The visible commands that have no subcommands, each with the words that call it.
fn leaf_commands<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    if !command.has_subcommands() {
        return vec![(path.to_owned(), command)];
    }
    let visible = command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help");
    visible.flat_map(|sub| leaf_commands(sub, &format!("{path} {}", sub.get_name()))).collect()
}

fn is_built_in(arg: &Arg) -> bool {
    matches!(arg.get_long(), Some("help" | "version"))
}

fn options_table<'a>(args: impl Iterator<Item = &'a Arg>, earlier: &[(String, &Command)]) -> String {
    let mut args: Vec<_> = args.filter(|arg| !arg.is_hide_set()).collect();
    args.sort_by_key(|arg| !arg.is_positional());
    table(["argument", "meaning"], args.into_iter().map(|arg| [flag_syntax(arg), help_or_link(arg, earlier)]))
}

/// An argument's help, or a link to the first earlier command that has the same long text.
fn help_or_link(arg: &Arg, earlier: &[(String, &Command)]) -> String {
    let help = flag_help(arg);
    if help.split_whitespace().count() < LINKED_HELP_WORDS_MIN {
        return help;
    }
    for (path, command) in earlier {
        if own_arguments(command).into_iter().any(|other| is_same_option(arg, other)) {
            let name = path.trim_start_matches("quire ");
            return format!("As in [{name}](#{})", path.replace(' ', "-"));
        }
    }
    help
}

fn flag_syntax(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    format!("{short}`{arg}`")
}

fn flag_help(arg: &Arg) -> String {
    let mut text = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name());
        let defaults = arg.get_default_values().iter().filter_map(|value| value.to_str());
        let variable = arg.get_env().and_then(|name| name.to_str());
        for (label, words) in [
            ("values", Vec::from_iter(values)),
            ("default", Vec::from_iter(defaults)),
            ("variable", Vec::from_iter(variable)),
        ] {
            if !words.is_empty() {
                text += &format!(" [{label}: {}]", words.join(", "));
            }
        }
    }
    escape_markdown(&text)
}

/// A help text on one line, with Markdown's special characters escaped.
fn escape_markdown(text: &str) -> String {
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    line.replace('\\', "\\\\").replace('*', "\\*").replace('<', "\\<")
}

#[test]
fn the_manual_names_only_commands_and_flags_that_exist() {
    let root = command_line();
    let (mut checked, mut wrong) = (0, Vec::new());
    for page in manual_pages() {
        for code in code_spans(&page.text) {
            let calls = code.split(['|', ';', '&', '(', ')']).map(|call| call.trim_start_matches([' ', '$']));
            for call in calls.filter_map(|call| call.strip_prefix("quire ")) {
                checked += 1;
                wrong.extend(
                    first_unknown_word(&root, call).map(|word| format!("{}: {word} in {code}", page.path)),
                );
            }
        }
    }
    assert!(checked > 100, "only {checked} commands were found");
    assert!(wrong.is_empty(), "quire has no such commands or flags:\n{}", wrong.join("\n"));
}

/// The first word of a command line that names no subcommand or long flag. Words in capitals are placeholders.
fn first_unknown_word<'a>(root: &Command, line: &'a str) -> Option<&'a str> {
    let mut command = root;
    for word in line.split_whitespace().take_while(|word| *word != "#") {
        if let Some(flag) = word.trim_matches(['[', ']']).strip_prefix("--") {
            let name = flag.split('=').next().unwrap_or_default();
            let is_it = |arg: &Arg| {
                arg.get_long() == Some(name) || arg.get_all_aliases().is_some_and(|all| all.contains(&name))
            };
            if !command.get_arguments().any(is_it) {
                return Some(word);
            }
        } else if command.has_subcommands() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-') {
            match command.find_subcommand(word) {
                Some(sub) => command = sub,
                None => return Some(word),
            }
        }
    }
    None
}

#[test]
fn unknown_commands_and_flags_are_noticed() {
    let root = command_line();
    assert_eq!(first_unknown_word(&root, "topic create orders --partitions=3 --profile p # --any"), None);
    assert_eq!(first_unknown_word(&root, "topic make orders"), Some("make"));
    assert_eq!(first_unknown_word(&root, "topic list --partitions 3"), Some("--partitions"));
}

/// The search of the audit log refuses an action that is not in this list.
#[test]
fn the_list_of_audited_actions_has_those_of_the_manual() {
    let page = read("docs/security.md");
    let rows = page.lines().skip_while(|line| !line.starts_with("| `login`"));
    let cells = rows.take_while(|line| line.starts_with("| `")).filter_map(|row| row.split('|').nth(1));
    let mut missing = Vec::from_iter(cells.flat_map(code_spans));
    assert!(!missing.is_empty(), "the manual has a table of actions");
    missing.retain(|action| !quire_protocol::audit_actions::all().any(|known| known == *action));
    assert!(missing.is_empty(), "add these to protocol/src/audit_actions.rs: {missing:?}");
}

/// A test of the broker compares config/quire.toml with the code.
#[test]
fn the_manual_names_only_broker_options_that_exist() {
    let sample: toml::Table = read("config/quire.toml").parse().expect("the sample is TOML");
    let mut wrong = Vec::new();
    // The actions of the audit log look like options too.
    let audit_sources: Vec<_> =
        ["broker/services/src/audit/", "broker/handlers/"].into_iter().flat_map(shipped_files).collect();
    let is_action =
        |code: &str| audit_sources.iter().any(|file| read(&file.path).contains(&format!("{code:?}")));
    // The values of the Helm chart look like options, and so does MirrorMaker's name for a copied topic.
    for page in manual_pages().into_iter().filter(|page| page.path != "docs/kubernetes.md") {
        for code in code_spans(&page.text).into_iter().filter(|code| code != "kafka.orders") {
            let Some((section, option)) = code.split_once('.') else { continue };
            let is_name = option.chars().all(|c| c.is_ascii_lowercase() || c == '_');
            if is_name
                && sample.get(section).is_some_and(|options| options.get(option).is_none())
                && !is_action(&code)
            {
                wrong.push(format!("{}: {code}", page.path));
            }
        }
    }
    assert!(wrong.is_empty(), "config/quire.toml has no such options:\n{}", wrong.join("\n"));
}
