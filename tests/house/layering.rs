//! Checks that the top-level modules of a crate stand on floors, and use only the floors below their own.

use std::collections::BTreeSet;

use quire_tests::repository::{SourceFile, shipped_files};

/// The module of `lib.rs`. Importing one of its re-exports counts as importing it, so that a re-export cannot hide a cycle.
const CRATE_ROOT: &str = "lib";

/// The top-level modules of each floor, from top to bottom.
pub type Floors<'a> = &'a [&'a [&'a str]];

/// Asserts three rules for the crate whose sources are in `folder`, a path that ends in `/`:
///
/// - `floors` lists exactly the crate's top-level modules.
/// - A module imports only from lower floors.
/// - A module adds methods only to its own types, because a lower floor could call such methods without an import.
pub fn assert_floors(folder: &str, floors: Floors<'_>) {
    let breaches = find_breaches(&shipped_files(folder), folder, floors);
    assert!(breaches.is_empty(), "the floors of {folder} do not hold: {breaches:#?}");
}

fn find_breaches(files: &[SourceFile], folder: &str, floors: Floors<'_>) -> Vec<String> {
    let sources = Vec::from_iter(files.iter().map(|file| Source::new(file, folder)));
    let modules = BTreeSet::from_iter(sources.iter().map(|source| source.module));
    let listed = BTreeSet::from_iter(floors.iter().copied().flatten().copied());
    if modules != listed {
        let differing = modules.symmetric_difference(&listed);
        return differing.map(|name| format!("{name} is a module without a floor, or the reverse")).collect();
    }

    let floor_of = |module: &str| floors.iter().position(|floor| floor.contains(&module));
    let mut breaches = Vec::new();
    for source in &sources {
        for name in source.imported_names() {
            let imported = if modules.contains(name) { name } else { CRATE_ROOT };
            if imported != source.module && floor_of(imported) <= floor_of(source.module) {
                breaches.push(format!("{} imports {name}", source.path));
            }
        }
        for name in &source.extended_types {
            if !sources.iter().any(|other| other.module == source.module && other.defines(name)) {
                breaches.push(format!("{} adds methods to {name}", source.path));
            }
        }
    }
    breaches
}

/// A file's code, without its comments and its unit tests.
struct Source<'a> {
    path: &'a str,
    /// The top-level module that the file belongs to.
    module: &'a str,
    /// How many times `super` leads from the file to the crate's root.
    depth: usize,
    tokens: Vec<&'a str>,
    extended_types: Vec<&'a str>,
}

impl<'a> Source<'a> {
    fn new(file: &'a SourceFile, folder: &str) -> Source<'a> {
        let path = &file.path[folder.len()..];
        let module_path = path.trim_end_matches(".rs").trim_end_matches("/mod");
        let lines = || file.code_lines().map(|(_, line)| line);
        Source {
            path,
            module: module_path.split('/').next().unwrap_or_default(),
            depth: if module_path == CRATE_ROOT { 0 } else { module_path.split('/').count() },
            tokens: lines().flat_map(tokenize).collect(),
            extended_types: lines().filter_map(type_of_inherent_impl).collect(),
        }
    }

    /// Returns the names in the crate's root that the file's paths go through.
    fn imported_names(&self) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();
        for (at, token) in self.tokens.iter().enumerate() {
            let continues_path = at > 0 && self.tokens[at - 1] == "::";
            if matches!(*token, "crate" | "super") && !continues_path {
                collect_root_names(&self.tokens[at..], self.depth, &mut names);
            }
        }
        names
    }

    fn defines(&self, name: &str) -> bool {
        self.tokens.windows(2).any(|pair| matches!(pair[0], "struct" | "enum" | "union") && pair[1] == name)
    }
}

/// Follows the path at the start of `tokens` from a module at `depth`, and collects the names that it takes from the crate's root.
fn collect_root_names<'a>(tokens: &[&'a str], depth: usize, names: &mut BTreeSet<&'a str>) {
    match tokens {
        ["crate", "::", rest @ ..] => collect_root_names(rest, 0, names),
        ["super", "::", rest @ ..] => collect_root_names(rest, depth.saturating_sub(1), names),
        ["{", group @ ..] => {
            collect_root_names(group, depth, names);
            let mut nesting = 0;
            for (at, token) in group.iter().enumerate() {
                match *token {
                    "}" if nesting == 0 => break,
                    "," if nesting == 0 => collect_root_names(&group[at + 1..], depth, names),
                    "{" => nesting += 1,
                    "}" => nesting -= 1,
                    _ => {}
                }
            }
        }
        // These end a group after its last comma, or belong to a visibility such as `pub(crate)`.
        ["}" | "crate" | "super", ..] => {}
        [name, ..] if depth == 0 => _ = names.insert(*name),
        _ => {}
    }
}

/// Returns the type's name if the line starts an `impl` without a trait.
fn type_of_inherent_impl(line: &str) -> Option<&str> {
    let tokens = tokenize(line);
    let ["impl", header @ ..] = &tokens[..] else { return None };
    // An indented `impl` is the type of an argument.
    if line.starts_with(' ') || header.contains(&"for") {
        return None;
    }

    // The name is the last word outside the angle brackets.
    let mut nesting = 0;
    let mut name = None;
    for token in header.iter().take_while(|token| !matches!(**token, "{" | "where")) {
        match *token {
            "<" => nesting += 1,
            ">" => nesting -= 1,
            word if nesting == 0 => name = Some(word),
            _ => {}
        }
    }
    name
}

/// Splits a line into words, `::`, `->` and single characters.
fn tokenize(line: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = match first {
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ if rest.starts_with("::") || rest.starts_with("->") => 2,
            _ => first.len_utf8(),
        };
        tokens.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    tokens
}

#[test]
fn every_form_of_a_breach_is_found() {
    const FLOORS: Floors<'_> = &[&["lib"], &["top"], &["middle", "beside"], &["ground"]];
    let breaches_of = |path: &str, text: &str| {
        let others = [
            ("lib.rs", ""),
            ("top.rs", "struct Top;"),
            ("beside.rs", ""),
            ("ground.rs", ""),
            ("middle/own.rs", "enum Own {}"),
        ];
        let file =
            |(path, text): (&str, &str)| SourceFile { path: format!("src/{path}"), text: text.to_owned() };
        let files = Vec::from_iter(others.into_iter().chain([(path, text)]).map(file));
        find_breaches(&files, "src/", FLOORS)
    };

    for (path, text, breach) in [
        ("middle/a.rs", "use crate::top::Top;", "imports top"),
        ("middle/a.rs", "use crate::beside;", "imports beside"),
        ("middle/a.rs", "use crate::Top;", "imports Top"),
        ("middle/a.rs", "use crate::*;", "imports *"),
        ("middle/a.rs", "use crate::{\n    ground::{A, B},\n    top::Top,\n};", "imports top"),
        ("middle/a.rs", "fn f() { g(crate::top::h()) }", "imports top"),
        ("middle/a.rs", "use super::super::top::Top;", "imports top"),
        ("middle/a.rs", "use super::{own, super::{ground, top}};", "imports top"),
        ("middle/mod.rs", "use super::top::Top;", "imports top"),
        ("middle/a.rs", "impl Top {", "adds methods to Top"),
        ("middle/a.rs", "impl<F: Fn() -> u8> crate::ground::Low<F> {", "adds methods to Low"),
    ] {
        assert_eq!(breaches_of(path, text), [format!("{path} {breach}")], "{text}");
    }
    assert_eq!(breaches_of("new.rs", ""), ["new is a module without a floor, or the reverse"]);

    for text in [
        "use crate::{ground::{top, A}, middle::own,};",
        "use super::top;",
        "pub(super) fn f() {}\npub(crate) struct S;",
        "// use crate::top::Top;",
        "impl Own {",
        "impl From<Own> for u8 {",
    ] {
        assert_eq!(breaches_of("middle/a.rs", text), [""; 0], "{text}");
    }
}
