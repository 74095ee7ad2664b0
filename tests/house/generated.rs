//! Parts of the manual that are generated from the code.
//!
//! Such a part lies between the lines `<!-- generated: NAME -->` and `<!-- end -->`. Its test compares it with the code, or
//! rewrites it if `QUIRE_WRITE_DOCS` is set.

use std::fs;

use quire_tests::repository::{SourceFile, repo_root, tracked_files};

const END_MARKER: &str = "\n<!-- end -->\n";
const REWRITE_COMMAND: &str = "QUIRE_WRITE_DOCS=1 cargo test -p quire-tests --test house";

pub fn read(path: &str) -> String {
    fs::read_to_string(repo_root().join(path)).expect(path)
}

/// The pages for users.
pub fn manual_pages() -> Vec<SourceFile> {
    let is_page = |path: &str| path == "README.md" || path.starts_with("docs/") && path.ends_with(".md");
    tracked_files().into_iter().filter(|file| is_page(&file.path)).collect()
}

/// The texts that a page marks as code: each span between backticks, and each line of a block.
pub fn code_spans(page: &str) -> Vec<String> {
    let (mut prose, mut code, mut is_block) = (String::new(), Vec::new(), false);
    for line in page.replace("\\\n", " ").lines() {
        if line.trim_start().starts_with("```") {
            is_block = !is_block;
        } else if is_block {
            code.push(line.to_owned());
        } else {
            prose.push_str(line);
            prose.push(' ');
        }
    }
    code.extend(prose.split('`').skip(1).step_by(2).map(str::to_owned));
    code
}

/// A Markdown table.
pub fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let line =
        |cells: [String; N]| format!("| {} |\n", cells.map(|cell| cell.replace('|', "\\|")).join(" | "));
    let rows: String = rows.into_iter().map(line).collect();
    format!("{}{}|\n{rows}", line(head.map(str::to_owned)), "|---".repeat(N))
}

/// Fails unless the part of the page with this name is `expected`.
pub fn assert_generated(path: &str, name: &str, expected: &str) {
    let (page, start) = (read(path), format!("<!-- generated: {name} -->\n"));
    let (before, rest) = page.split_once(&start).unwrap_or_else(|| panic!("{path} lacks the line {start}"));
    let (part, after) =
        rest.split_once(END_MARKER).unwrap_or_else(|| panic!("{path} lacks the line {END_MARKER}"));
    let expected = format!("\n{expected}");
    if part == expected {
        return;
    }
    if std::env::var_os("QUIRE_WRITE_DOCS").is_some() {
        return fs::write(repo_root().join(path), format!("{before}{start}{expected}{END_MARKER}{after}"))
            .expect(path);
    }
    let only_in = |text: &str, other: &str| {
        let lines = text.lines().filter(|line| !other.lines().any(|it| it == *line));
        lines.collect::<Vec<_>>().join("\n")
    };
    let (missing, stale) = (only_in(&expected, part), only_in(part, &expected));
    panic!(
        "{path} differs from the code.\nmissing:\n{missing}\nstale:\n{stale}\nRewrite it with: {REWRITE_COMMAND}"
    );
}
