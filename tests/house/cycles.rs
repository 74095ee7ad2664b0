//! The top-level modules of the client and of the command line have no import cycles, and the image does not import the controller.

use std::collections::{BTreeMap, BTreeSet};

use quire_tests::repository::shipped_files;

/// The crate's root, which imports every part.
const CRATE_ROOT: &str = "lib";

/// Each folder, and how many of its modules import another at least. A lower count means that the test has missed imports.
const CHECKED_FOLDERS: [(&str, usize); 5] = [
    ("client/src/", 11),
    ("tools/src/", 3),
    ("tools/admin/src/", 11),
    ("tools/records/src/", 6),
    ("tools/serve/src/", 6),
];

#[test]
fn modules_have_no_import_cycles() {
    for (folder, importers_min) in CHECKED_FOLDERS {
        let mut imports = module_imports(folder);
        let importers = imports.values().filter(|used| !used.is_empty()).count();
        assert!(importers >= importers_min, "{folder}: {imports:?}");
        // A module that imports nothing, or is not imported, is in no cycle.
        loop {
            let before = imports.clone();
            imports.retain(|part, used| {
                used.retain(|other| before.contains_key(other));
                !used.is_empty() && before.values().any(|used| used.contains(part))
            });
            if imports == before {
                break;
            }
        }
        assert!(imports.is_empty(), "these parts of {folder} import each other: {imports:#?}");
    }
}

#[test]
fn the_image_imports_none_of_the_controllers_decisions() {
    let files = shipped_files("broker/engine/src/controller/image/");
    assert!(files.len() > 10);
    for file in &files {
        for (_, line) in file.code_lines() {
            let mut imported = line.split("crate::controller::").skip(1).map(first_ident);
            assert!(imported.all(|module| module == "image"), "{}: {line}", file.path);
        }
    }
}

fn module_imports(folder: &str) -> BTreeMap<String, BTreeSet<String>> {
    let files = shipped_files(folder);
    let parts: BTreeSet<_> =
        files.iter().map(|file| first_ident(&file.path[folder.len()..]).to_owned()).collect();
    let mut imports = BTreeMap::from([(CRATE_ROOT.to_owned(), parts.clone())]);
    for file in &files {
        let part = first_ident(&file.path[folder.len()..]);
        let code: String = file.code_lines().map(|(_, line)| line).collect();
        let named = code.split("crate::").skip(1).flat_map(|after| match after.strip_prefix('{') {
            Some(list) => list.split('}').next().unwrap_or_default().split(',').map(first_ident).collect(),
            None => vec![first_ident(after)],
        });
        let named = named.filter(|name| !name.is_empty());
        let used = imports.entry(part.to_owned()).or_default();
        used.extend(named.map(|name| if parts.contains(name) { name } else { CRATE_ROOT }.to_owned()));
        used.remove(part);
    }
    imports
}

fn first_ident(text: &str) -> &str {
    text.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}
