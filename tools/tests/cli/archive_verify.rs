//! `quire archive verify` on the archive of a stopped broker.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::{Dev, Home, numbered, path};

fn find(dir: &Path, part: &str) -> Option<PathBuf> {
    fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()).find_map(|entry| match entry.is_dir() {
        true => find(&entry, part),
        false => path(&entry).contains(part).then_some(entry),
    })
}

#[test]
fn verify_names_a_lost_object_and_its_offsets() {
    let home = Home::new();
    let dir = home.path().join("cold");
    let verify = ["archive", "verify", path(&dir), "--json"];
    fs::create_dir(&dir).unwrap();
    assert!(home.expect_failure(&verify, 1).contains("has no catalog"));

    let dev = Dev::start_in(home, &["--archive", path(&dir)]);
    dev.create_topic("orders", "1");
    dev.home.run_with_stdin(&["produce", "orders", "--if-offset", "0"], numbered(0..5));
    dev.home.stdout(&["archive", "checkpoint"]);
    let (home, _) = dev.stop();
    assert!(home.stdout(&verify[..3]).contains("is intact: checked 1 topic, 1 object"));
    assert!(
        home.expect_failure(&[&verify[..], &["--cluster", "other"]].concat(), 1).contains("its clusters are")
    );

    let object = find(&dir, ".frames").unwrap();
    fs::remove_file(&object).unwrap();
    let name = path(object.strip_prefix(&dir).unwrap());
    let message = format!("the archived object {name} (offsets 0 to 4) is damaged: it is missing");
    assert!(home.output(&verify[..3], 1).0.starts_with(&format!("orders, partition 0: {message}\n")));
    let report: Value = serde_json::from_str(&home.output(&verify, 1).0).unwrap();
    let damage = json!({"topic": "orders", "partition": 0, "object": name, "first_offset": 0, "last_offset": 4, "message": message});
    assert_eq!(report["damage"], json!([damage]));
}
