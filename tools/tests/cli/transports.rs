//! `--transport`, and the field of that name in profiles.

use std::fs;
use std::path::{Path, PathBuf};

use quire_test_support::block_until;

use crate::support::{Dev, Home, path, text, words};

fn profile_file(home: &Home) -> PathBuf {
    home.path().join("config/quire/profiles/dev.toml")
}

fn insist_on_quic(file: &Path) {
    let profile = fs::read_to_string(file).expect("it was written");
    fs::write(file, format!("transport = \"quic\"\n{profile}")).expect("it can be written");
}

fn transport_line(file: &Path) -> Option<String> {
    let profile = fs::read_to_string(file).expect("it was written");
    profile.lines().find(|line| line.starts_with("transport")).map(str::to_owned)
}

#[test]
fn flag_overrides_variable_which_overrides_profile() {
    let dev = Dev::start();
    insist_on_quic(&profile_file(&dev.home));
    for (line, variable, expected) in [
        ("ping --json", "", "quic"),
        ("ping --json", "tcp", "tcp"),
        ("ping --json --transport quic", "tcp", "quic"),
    ] {
        let ran = dev.home.quire(&words(line)).env("QUIRE_TRANSPORT", variable).assert().success();
        let shown = text(&ran.get_output().stdout);
        assert!(shown.contains(&format!("\"transport\":\"{expected}\"")), "{line}, {variable}: {shown}");
    }
    assert!(dev.home.stdout(&words("ping --transport tcp")).contains(" tcp "));
    assert!(dev.home.stdout(&words("profile show")).contains("\ntransport quic\n"));
    dev.home.quire(&["ping"]).env("QUIRE_TRANSPORT", "udp").assert().code(2);
    dev.home.quire(&["ping"]).env("QUIRE_CONGESTION_CONTROL", "fast").assert().code(2);
    dev.home.quire(&words("profile list")).env("QUIRE_TRANSPORT", "udp").assert().success();
    assert!(
        dev.home.expect_failure(&words("profile list --transport tcp"), 2).contains("leave out --transport")
    );
}

#[test]
fn written_profiles_keep_their_transport_and_gain_none() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let (data, user) = (folder.path().join("data"), folder.path().join("user.toml"));
    let dev = Dev::start_in(Home::new(), &["--data", path(&data)]);
    let own = profile_file(&dev.home);
    let rewrite = |home: &Home| {
        home.stdout(&["--transport", "tcp", "user", "renew", "ann", "--out", path(&user)]);
        home.stdout(&words("--transport tcp cluster profile"));
        home.stdout(&["--transport", "tcp", "--profile", "dev", "cluster", "profile", "--data", path(&data)]);
    };
    assert!(!dev.home.stdout(&words("--transport tcp user create ann")).contains("transport ="));
    rewrite(&dev.home);
    assert_eq!([transport_line(&own), transport_line(&user)], [None, None]);

    insist_on_quic(&own);
    insist_on_quic(&user);
    rewrite(&dev.home);
    let _restarted = Dev::start_in(dev.stop().0, &["--data", path(&data)]);
    for file in [own, user] {
        assert_eq!(transport_line(&file).as_deref(), Some("transport = \"quic\""), "{}", file.display());
    }
}

#[test]
fn metrics_count_connections_by_transport() {
    let dev = Dev::with_topic("t");
    let _consumers =
        ["tcp", "tcp", "quic"].map(|it| dev.home.spawn(&["consume", "t", "--follow", "--transport", it]));
    let admin = dev.ready["admin"].as_str().expect("an address").trim_start_matches("http://");
    block_until("the gauge counts the consumers", || {
        let (_, page) = crate::outages::fetch_admin_page(admin, "/metrics").expect("it runs");
        ["{transport=\"tcp\"} 2\n", "{transport=\"quic\"} 1\n"].iter().all(|series| page.contains(series))
    });
}
