//! Links between pages lead to files and headings that exist, and the manual's index is complete.

use std::fs;

use quire_tests::repository::{repo_root, tracked_files};

use crate::generated::{manual_pages, read};

fn heading_anchors(page: &str) -> Vec<String> {
    let prose = page.split("\n```").step_by(2).flat_map(str::lines);
    let headings = prose.filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let anchor = |heading: &str| {
        let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.collect::<String>().to_lowercase().replace(' ', "-")
    };
    headings.map(anchor).collect()
}

#[test]
fn links_between_pages_lead_somewhere() {
    let mut broken = Vec::new();
    for page in tracked_files().into_iter().filter(|file| file.path.ends_with(".md")) {
        let own = repo_root().join(&page.path);
        let targets = page.text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for target in targets.filter(|target| !target.contains("://")) {
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { own.clone() } else { own.with_file_name(file) };
            let has_anchor = |text: String| heading_anchors(&text).iter().any(|it| it == anchor);
            if !file.exists() || !anchor.is_empty() && !fs::read_to_string(file).is_ok_and(has_anchor) {
                broken.push(format!("{}: {target}", page.path));
            }
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn the_readmes_table_has_every_page() {
    let readme = read("README.md");
    let table = Vec::from_iter(readme.lines().filter(|line| line.starts_with('|')));
    for page in manual_pages().into_iter().filter(|page| page.path != "README.md") {
        let link = format!("]({})", page.path);
        assert!(table.iter().any(|row| row.contains(&link)), "the table in README.md lacks {}", page.path);
    }
}
