//! Other accounts, other local servers and web pages get no records and no credentials, and a purge leaves none.

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quire_test_support::block_until;

use crate::dev_console::read_all;
use crate::support::{Dev, Home, path};

/// Returns `root` and everything below it.
fn walk(root: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(root).into_iter().flatten().flatten();
    entries.flat_map(|entry| walk(&entry.path())).chain([root.to_owned()]).collect()
}

fn is_private(path: &Path) -> bool {
    // A running broker removes its temporary files.
    !path.metadata().is_ok_and(|about| about.permissions().mode() & 0o077 != 0)
}

#[track_caller]
pub fn assert_all_private(root: &Path) {
    assert!(root.exists(), "{}", root.display());
    let open = Vec::from_iter(walk(root).into_iter().filter(|path| !is_private(path)));
    assert_eq!(open, [] as [PathBuf; 0]);
}

fn data_dir(dev: &Dev) -> PathBuf {
    dev.ready["data"].as_str().expect("a path").into()
}

/// Sends a GET request for a link, with these lines of headers.
fn get(link: &str, headers: &str) -> String {
    let (address, target) = link.trim_start_matches("http://").split_once('/').expect("a path");
    let mut stream = TcpStream::connect(address).expect("it listens");
    write!(stream, "GET /{target} HTTP/1.0\r\n{headers}\r\n").expect("it reads");
    read_all(stream)
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root, to connect as another account"]
fn the_kafka_port_of_dev_admits_other_accounts_only_with_expose() {
    use std::os::unix::process::CommandExt;

    let responds = |dev: &Dev, user: u32| {
        let socket = dev.ready["kafka"].as_str().expect("an address").replace(':', "/");
        let api_versions = r"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0";
        let script = format!("exec 3<>/dev/tcp/{socket}; printf '{api_versions}' >&3; head -c 4 <&3");
        let output = std::process::Command::new("bash").args(["-c", &script]).uid(user).output();
        output.expect("this test needs root").stdout.len() == 4
    };
    let mut dev = Dev::start();
    assert_eq!([responds(&dev, 0), responds(&dev, 65534)], [true, false]);
    let warning = dev.broker.error_line();
    assert!(warning.contains("another account (uid 65534)") && warning.contains("--expose"), "{warning}");

    assert!(responds(&Dev::start_in(Home::new(), &["--ephemeral", "--expose"]), 65534));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs root, to connect as another account"]
fn the_admin_server_on_loopback_gives_other_accounts_only_its_health() {
    use std::os::unix::process::CommandExt;

    let dev = Dev::with_topic("plans");
    let admin = dev.ready["admin"].as_str().expect("an address");
    let get_as = |user: u32, page: &str| {
        let socket = admin.trim_start_matches("http://").replace(':', "/");
        let script =
            format!(r"exec 3<>/dev/tcp/{socket}; printf 'GET /{page} HTTP/1.0\r\n\r\n' >&3; cat <&3");
        let output = std::process::Command::new("bash").args(["-c", &script]).uid(user).output();
        crate::support::text(&output.expect("this test needs root").stdout)
    };
    for page in ["topics", "metrics"] {
        assert!(get_as(0, page).contains("plans"), "{page}");
        let refusal = get_as(65534, page);
        assert!(refusal.starts_with("HTTP/1.0 403") && !refusal.contains("plans"), "{refusal}");
    }
    for page in ["healthz", "readyz"] {
        assert!(get_as(65534, page).starts_with("HTTP/1.0 200"), "{page}");
    }
}

#[test]
fn an_admin_server_with_a_token_shows_names_only_for_the_current_token() {
    let home = Home::new();
    let file = home.file("token", "first\n");
    let (_broker, ready) = Dev::spawn_with(&home, &[], &[("QUIRE_ADMIN_TOKEN_FILE", file.as_path())]);
    home.stdout(&["topic", "create", "plans"]);
    let admin = ready["admin"].as_str().expect("an address");
    let expect = |authorization: &str, status: &str| {
        for page in ["topics", "metrics"] {
            let response = get(&format!("{admin}/{page}"), authorization);
            assert!(response.starts_with(&format!("HTTP/1.0 {status}")), "{authorization} {response}");
            assert_eq!(response.contains("plans"), status == "200", "{authorization} {response}");
        }
    };

    expect("Authorization: Bearer first\r\n", "200");
    for wrong in
        ["", "Authorization: Bearer \r\n", "Authorization: Bearer firs\r\n", "Authorization: Basic first\r\n"]
    {
        expect(wrong, "401");
    }
    for page in ["healthz", "readyz"] {
        assert!(get(&format!("{admin}/{page}"), "").starts_with("HTTP/1.0 200"), "{page}");
    }

    fs::write(&file, "second").expect("it is writable");
    expect("Authorization: Bearer first\r\n", "401");
    expect("Authorization: bearer second\r\n", "200");
    fs::remove_file(&file).expect("it exists");
    expect("Authorization: Bearer second\r\n", "500");
}

#[test]
fn the_admin_server_on_loopback_refuses_foreign_host_names() {
    let dev = Dev::with_topic("plans");
    let admin = dev.ready["admin"].as_str().expect("an address");
    for (headers, is_served) in [
        ("Host: localhost:9644\r\n", true),
        ("Host: [::1]:9644\r\n", true),
        ("", true),
        ("Host: other.example:9644\r\n", false),
        ("Host: localhost.example\r\n", false),
    ] {
        for page in ["topics", "metrics"] {
            let response = get(&format!("{admin}/{page}"), headers);
            assert_eq!(response.contains("plans"), is_served, "{headers} {response}");
            assert_eq!(response.starts_with("HTTP/1.0 421"), !is_served, "{headers} {response}");
        }
    }
}

#[test]
fn the_cookie_of_the_console_has_a_path_that_only_its_browser_learns() {
    let dev = Dev::with_topic("plans");
    let (origin, token) = dev.ready["console"].as_str().expect("a link").split_once("/?").expect("a token");
    let host = "Host: localhost\r\n";
    let signed_in = get(&format!("{origin}/s/chosen/topics?{token}"), host);
    let set_cookie = signed_in.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("a cookie");
    let (cookie, attributes) = set_cookie.split_once("; Path=").expect("a path");
    let (root, _) = attributes.split_once(';').expect("more attributes");
    assert!(root.len() > 20 && signed_in.contains(&format!("url={root}topics")), "{signed_in}");

    // The page has a placeholder until the console has listed the topics.
    let page = || get(&format!("{origin}{root}topics"), &format!("{host}Cookie: {cookie}\r\n"));
    block_until("the page links to the topic", || page().contains(&format!("href=\"{root}topics/plans\"")));
    let without_cookie = get(&format!("{origin}{root}topics"), host);
    assert!(without_cookie.starts_with("HTTP/1.0 401"), "{without_cookie}");
    assert!(!get(&format!("{origin}/"), host).contains(root));
}

#[test]
fn a_purge_leaves_no_record_in_any_file() {
    let dev = Dev::with_topic("people");
    dev.create_topic("kept", "1");
    for _ in 0..3 {
        dev.home.stdout(&["produce", "people", "passport-number"]);
        dev.home.stdout(&["produce", "kept", "other"]);
    }
    let has_records = |file: &PathBuf| {
        fs::read(file).is_ok_and(|bytes| bytes.windows(15).any(|window| window == b"passport-number"))
    };
    let files = || Vec::from_iter(walk(&data_dir(&dev)).into_iter().filter(has_records));
    assert!(files().iter().any(|file| path(file).contains("/journal-")), "{:?}", files());

    dev.home.stdout(&["topic", "delete", "people", "--purge", "--yes"]);
    block_until("the records are erased", || files().is_empty());
    assert_eq!(dev.home.stdout(&["consume", "kept", "--no-follow"]).matches("other").count(), 3);
}

#[test]
fn temporary_data_and_the_folder_of_profiles_are_private() {
    let dev = Dev::with_topic("t");
    dev.home.stdout(&["produce", "t", "one"]);
    assert_all_private(&data_dir(&dev));
    let profile = Path::new(dev.ready["profile"].as_str().expect("a path"));
    assert_all_private(profile.parent().expect("a folder"));
}

#[test]
fn a_start_makes_a_restored_data_directory_private() {
    let dev = Dev::start_in(Home::new(), &[]);
    let data = data_dir(&dev);
    dev.create_topic("t", "1");
    let (home, _) = dev.stop();
    let parts = ["topics", "metadata", "tls", "client-profile.toml"].map(|name| data.join(name));
    for part in &parts {
        fs::set_permissions(part, Permissions::from_mode(0o755)).expect("it exists");
    }

    let _dev = Dev::start_in(home, &[]);
    parts.iter().for_each(|part| assert_all_private(part));
}
