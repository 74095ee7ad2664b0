//! The step of the Helm chart that needs no API server. `tests/deploy/chart` runs the others.

use quire_test_support::reserve_address;

use crate::support::{Home, path, words};

#[test]
fn only_the_members_secret_gives_an_administrators_profile() {
    let home = Home::new();
    let address = reserve_address().expect("a port");
    let (secret, other) = (home.file("secret", "s".repeat(32)), home.file("other", "o".repeat(32)));
    let (data, out) = (home.path().join("data"), home.path().join("admin.toml"));
    let start = format!("broker --listen {address} --peer-listen 127.0.0.1:0 --no-admin --members {address}");
    let args = [words(&start), vec!["--data", path(&data), "--secret-file", path(&secret)]].concat();
    let mut broker = home.spawn_with(&args, &[("QUIRE_AUDIT_ENABLED", "true".as_ref())]);
    let mut logged =
        |text| (0..100).map(|_| broker.error_line()).find(|line| line.contains(text)).expect(text);
    logged("serves clients");
    let request = format!("kubernetes profile --members {address}");
    let with = |file| [words(&request), vec!["--secret-file", path(file), "--out", path(&out)]].concat();

    let error = home.expect_failure(&with(&other), 1);
    assert!(error.contains("has another secret") && !out.exists(), "{error}");
    let decision = logged("secret");
    assert!(decision.contains("refused"), "{decision}");

    for (_, saved) in quire_test_support::saved_variants(&"s".repeat(32)) {
        home.file("secret", saved);
        home.stdout(&with(&secret));
    }
    let as_admin = |line| [words(line), vec!["--profile", path(&out)]].concat();
    quire_test_support::block_until("the refusal is audited", || {
        home.stdout_unchecked(&as_admin("audit --result refused")).contains("user.certify")
    });
    home.stdout(&as_admin("cluster token"));
    home.stdout(&as_admin("cluster authority rotate"));
    home.stdout(&with(&secret));
    let status = home.status(&["--profile", path(&out)]);
    assert_eq!(status["brokers"].as_array().map(Vec::len), Some(1), "{status}");
}
