//! Advice acts on the cluster of the command that gave it.

use crate::support::{Dev, Home, path, text, words};

/// Returns the advised command that starts with `start`. It ends with its line, or at the next remark.
pub fn find_advice<'a>(printed: &'a str, start: &str) -> &'a str {
    let at = printed.find(start).unwrap_or_else(|| panic!("no {start:?} in {printed}"));
    let end = ["\n", " (", ";", "   "].iter().filter_map(|mark| printed[at..].find(mark)).min();
    end.map_or(&printed[at..], |end| &printed[at..at + end])
}

/// Runs a command line in a shell, as an operator who pastes it does.
pub fn paste(home: &Home, line: &str) -> String {
    let script = format!("quire() {{ \"$0\" \"$@\"; }}; {line} 2>&1");
    let ended =
        home.command("sh").args(["-c", &script, env!("CARGO_BIN_EXE_quire")]).output().expect("sh runs");
    assert!(ended.status.success(), "{line}: {}", text(&ended.stdout));
    text(&ended.stdout)
}

#[test]
fn pasted_advice_leaves_the_default_cluster_alone() {
    let production = Dev::start();
    let home = &production.home;
    let (_staging, _) = Dev::spawn(home, &["--ephemeral", "--profile", "staging"]);
    let run = |line: &str| {
        let ended = home.quire(&words(line)).output().expect("it runs");
        text(&ended.stdout) + &text(&ended.stderr)
    };
    for profile in ["dev", "staging"] {
        home.stdout(&words(&format!(
            "topic create t -c deletion.protection.enable=true --profile {profile}"
        )));
    }
    home.stdout(&words("profile use dev"));

    let refusal = run("topic delete t --yes --profile staging");
    paste(home, find_advice(&refusal, "quire topic alter"));
    home.stdout(&words("topic delete t --yes --profile staging"));
    home.expect_failure(&words("topic delete t --yes"), 1);

    let file = home.file("ann.toml", "");
    for (line, advice) in [
        (format!("user create ann --out {}", path(&file)), "quire acl add"),
        ("cluster drain 1".to_owned(), "quire cluster drain 1 --"),
        ("archive status".to_owned(), "quire archive enable"),
        ("quota list".to_owned(), "quire quota set"),
        ("consume missing".to_owned(), "quire topic "),
    ] {
        let printed = run(&format!("{line} --profile staging"));
        assert!(find_advice(&printed, advice).ends_with(" --profile staging"), "{printed}");
    }

    // The refused user's profile cannot grant the permission, and the default profile is another cluster's.
    let refusal = run(&format!("topic create u --profile {}", path(&file)));
    assert!(find_advice(&refusal, "quire acl add").ends_with(" --profile ADMINISTRATOR"), "{refusal}");

    // A stream's failure has its commands in a message of their own.
    home.stdout(&words("topic create u --profile staging"));
    home.stdout(&words("produce u value --profile staging"));
    home.stdout(&words("acl add ann describe --topic u --profile staging"));
    let refusal = run(&format!("consume u --no-follow --from beginning --profile {}", path(&file)));
    assert!(find_advice(&refusal, "quire acl add").ends_with(" --profile ADMINISTRATOR"), "{refusal}");
    let refusal = run(&format!("produce u value --profile {}", path(&file)));
    assert!(find_advice(&refusal, "quire acl add").ends_with(" --profile ADMINISTRATOR"), "{refusal}");

    // A name that looks like advice stays as it is.
    let unknown =
        home.expect_failure(&["group", "describe", "see: quire topic list", "--profile", "staging"], 1);
    assert!(unknown.contains("\"see: quire topic list\""), "{unknown}");
    assert!(unknown.contains("quire group list --profile staging"), "{unknown}");
}

#[test]
fn a_replaced_profile_of_another_cluster_is_kept() {
    let home = Home::new();
    let [first, second] = ["first", "second"].map(|name| home.path().join(name));
    let _brokers = [&first, &second].map(|data| Dev::start_in(Home::new(), &["--data", path(data)]));
    let write =
        |data, name| paste(&home, &format!("quire cluster profile --data {} --profile {name}", path(data)));
    write(&first, "cluster");
    home.stdout(&words("topic create only-on-first"));
    assert!(!write(&first, "cluster").contains("replaces"));

    let notes = write(&second, "cluster");
    let kept = notes.lines().find_map(|line| line.split_once("which is kept as ")).expect("it says where").1;
    assert!(home.stdout(&["topic", "list", "--profile", kept]).contains("only-on-first"));
    assert!(write(&first, "other").contains("quire profile use cluster"));
}
