//! More partitions need consent where they separate keys from their last values.

use crate::dev_console::{Browser, read_all};
use crate::support::{Dev, path, words};

const WARNING: &str = "away from their records";

#[test]
fn a_compacted_or_indexed_topic_with_records_grows_only_with_consent() {
    let dev = Dev::start();
    let run = |line: &str| dev.home.stdout(&words(line));
    let partitions = |topic: &str| {
        dev.home.json(&["topic", "describe", topic, "--json"])[0]["partitions"].as_array().map(Vec::len)
    };
    run("topic create compacted empty --partitions 2 -c cleanup.policy=compact");
    run("topic create indexed --partitions 2 -c key.index.enable=true");
    run("topic create plain --partitions 2");
    for topic in ["compacted", "indexed", "plain"] {
        run(&format!("produce {topic} v --key k"));
    }

    for change in ["compacted", "indexed -c key.index.enable=false", "plain -c key.index.enable=true"] {
        let refusal = dev.home.expect_failure(&words(&format!("topic alter {change} --partitions 3")), 1);
        assert!(refusal.contains(WARNING) && refusal.contains("--yes"), "{refusal}");
    }
    let file = dev.home.file("topics.toml", "[[topics]]\nname = \"compacted\"\npartitions = 3\n");
    let refusal = dev.home.expect_failure(&["apply", path(&file)], 1);
    assert!(refusal.contains(WARNING) && refusal.contains("--allow-data-loss"), "{refusal}");
    let browser = Browser::sign_in(&dev);
    for (topic, warns) in [("compacted", true), ("empty", false), ("plain", false)] {
        let preview =
            read_all(browser.send("POST", "/changes/add-partitions", &format!("topic={topic}&partitions=3")));
        assert_eq!(preview.contains(WARNING), warns, "{preview}");
    }
    assert_eq!(["compacted", "indexed", "plain"].map(partitions), [Some(2); 3]);

    dev.home.stdout(&["apply", path(&file), "--allow-data-loss"]);
    for change in ["compacted --yes", "empty", "plain"] {
        run(&format!("topic alter {change} --partitions 4"));
    }
    assert_eq!(["compacted", "empty", "plain"].map(partitions), [Some(4); 3]);
}
