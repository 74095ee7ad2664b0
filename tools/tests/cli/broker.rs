//! `quire broker`

use std::io::{Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;

use quire_test_support::HANG_TIMEOUT;
use rustix::process::Signal;

use crate::support::{ChildProcess, Dev, Home, path, text};

fn write_config(home: &Home) -> std::path::PathBuf {
    let data = home.path().join("broker-data");
    home.file(
        "quire.toml",
        format!(
            "[broker]\ndata_dir = \"{}\"\n[network]\nlisten = \"127.0.0.1:0\"\n[admin]\nlisten = \"127.0.0.1:0\"\n",
            path(&data)
        ),
    )
}

#[test]
fn broker_notifies_systemd_and_drains_on_sigterm() {
    let home = Home::new();
    let socket_path = home.path().join("notify");
    let socket = UnixDatagram::bind(&socket_path).expect("a socket in a temporary folder");
    socket.set_read_timeout(Some(HANG_TIMEOUT)).expect("a timeout is allowed");
    let broker = home
        .spawn_with(&["broker", "--config", path(&write_config(&home))], &[("NOTIFY_SOCKET", &socket_path)]);
    // A slow start reports its progress first.
    let ready =
        std::iter::repeat_with(|| receive_notification(&socket)).find(|state| !state.starts_with("STATUS="));
    assert_eq!(ready.as_deref(), Some("READY=1\nSTATUS=serving"));
    broker.signal(Signal::HUP);
    broker.signal(Signal::TERM);
    assert_eq!(receive_notification(&socket), "STOPPING=1");
    let ended = broker.end();
    let err = text(&ended.stderr);
    assert!(ended.status.success(), "{err}");
    assert!(err.contains("stopping: 0 clients told, 0 partitions synced, clean ("), "{err}");
}

#[test]
#[cfg(target_os = "linux")]
fn broker_notifies_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;

    let home = Home::new();
    // The folder's name is unique on this machine.
    let name = path(home.path());
    let address = std::os::unix::net::SocketAddr::from_abstract_name(name).expect("a short name");
    let socket = UnixDatagram::bind_addr(&address).expect("an unused name");
    socket.set_read_timeout(Some(HANG_TIMEOUT)).expect("a timeout is allowed");
    let variable = std::path::PathBuf::from(format!("@{name}"));
    let _broker =
        home.spawn_with(&["broker", "--config", path(&write_config(&home))], &[("NOTIFY_SOCKET", &variable)]);

    let ready =
        std::iter::repeat_with(|| receive_notification(&socket)).find(|state| !state.starts_with("STATUS="));
    assert_eq!(ready.as_deref(), Some("READY=1\nSTATUS=serving"));
}

#[test]
fn a_serving_broker_keeps_notifying_the_watchdog_of_systemd() {
    let home = Home::new();
    let socket_path = home.path().join("notify");
    let socket = UnixDatagram::bind(&socket_path).expect("a socket in a temporary folder");
    socket.set_read_timeout(Some(HANG_TIMEOUT)).expect("a timeout is allowed");
    let variables = [("NOTIFY_SOCKET", socket_path.as_path()), ("WATCHDOG_USEC", "400000".as_ref())];
    let _broker = home.spawn_with(&["broker", "--config", path(&write_config(&home))], &variables);

    let notifications = std::iter::repeat_with(|| receive_notification(&socket));
    let once_ready = notifications.skip_while(|state| !state.starts_with("READY=1")).skip(1);
    assert_eq!(Vec::from_iter(once_ready.take(3)), ["WATCHDOG=1"; 3]);
}

/// Reads the log up to the first line that starts with `prefix`.
fn log_until(broker: &mut ChildProcess, prefix: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    while !lines.last().is_some_and(|line| line.starts_with(prefix)) {
        lines.push(broker.error_line());
        assert!(lines.last().is_some_and(|line| !line.is_empty()), "it ended: {lines:?}");
    }
    lines
}

fn receive_notification(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 256];
    let length = socket.recv(&mut buffer).expect("a notification arrives");
    text(&buffer[..length]).trim_end().to_owned()
}

#[test]
fn a_configuration_is_checked_before_anything_starts() {
    let home = Home::new();
    let fine = home.quire(&["broker", "--config", path(&write_config(&home)), "--check"]).assert().success();
    assert!(text(&fine.get_output().stderr).ends_with("quire.toml: fine\n"));
    let mut check = home.quire(&["broker", "--config", path(&write_config(&home)), "--check"]);
    let warned =
        text(&check.env("OTEL_EXPORTER_OTLP_ENDPOINT", "no URL").assert().success().get_output().stderr);
    assert!(
        warned.contains("no traces: OTEL_EXPORTER_OTLP_ENDPOINT must") && !warned.contains("fine"),
        "{warned}"
    );
    let wrong = home.file("wrong.toml", "[network]\nlissten = \"127.0.0.1:0\"\n");
    let failure = home.expect_failure(&["broker", "--config", path(&wrong)], 2);
    assert!(failure.contains("line 2") && failure.contains("did you mean \"network.listen\"?"), "{failure}");
    let missing = home.expect_failure(&["broker", "--config", "/nowhere.toml"], 2);
    assert!(missing.contains("/nowhere.toml"), "{missing}");
}

#[test]
fn dev_on_every_address_writes_a_profile_that_connects() {
    let home = Home::new();
    let args = [
        "dev",
        "--ephemeral",
        "--listen",
        "0.0.0.0:0",
        "--admin",
        "127.0.0.1:0",
        "--no-kafka",
        "--no-console",
        "--json",
    ];
    let mut dev = home.spawn(&args);
    let ready = dev.line();
    assert!(ready.contains("quire://127.0.0.1:"), "{ready}");
    assert_eq!(home.stdout(&["topic", "list"]), "");
}

/// Every client of that listener is an administrator.
#[test]
fn dev_kafka_listener_is_loopback_only() {
    let dev = Dev::start();
    let address = dev.ready["kafka"].as_str().expect("it says where");
    assert!(std::net::TcpStream::connect(address).is_ok(), "{address}");
    let refused = dev.home.expect_failure(&["dev", "--ephemeral", "--kafka", "0.0.0.0:9092"], 2);
    assert!(refused.contains("other machines can connect to 0.0.0.0:9092"), "{refused}");
}

#[test]
fn new_data_directory_is_logged_and_provides_profile() {
    let home = Home::new();
    let (config, data) = (write_config(&home), home.path().join("broker-data"));
    let profile = ["cluster", "profile", "--data", path(&data)];
    assert!(home.expect_failure(&profile, 1).contains("holds no broker\n"));

    for is_new in [true, false] {
        let mut broker = home.spawn(&["broker", "--config", path(&config)]);
        let lines = log_until(&mut broker, "clients: quire cluster profile --data ");
        let created = format!("new data directory created at {}", data.display());
        assert_eq!(lines.contains(&created), is_new, "{lines:?}");
        home.stdout(&profile);
        assert_eq!(home.stdout(&["topic", "list"]), "");
        let running = home.expect_failure(&["cluster", "recover", path(&data)], 1);
        assert!(running.contains("nothing changed: a broker runs in "), "{running}");
        // `timeout` sends SIGTERM twice.
        broker.signal(Signal::TERM);
        broker.signal(Signal::TERM);
        let ended = broker.end();
        assert!(ended.status.success() && text(&ended.stderr).contains("clean ("), "{}", text(&ended.stderr));
    }
}

#[test]
fn broker_starts_despite_unwritable_profile() {
    let home = Home::new();
    let config = write_config(&home);
    // A file cannot replace a non-empty directory.
    let occupied = home.path().join("broker-data/client-profile.toml/occupied");
    std::fs::create_dir_all(occupied).expect("a temporary folder has room");
    let mut broker = home.spawn(&["broker", "--config", path(&config)]);
    let lines = log_until(&mut broker, "standalone broker 1 serves clients on ");
    assert!(lines.iter().any(|line| line.contains("cannot write the client profile")), "{lines:?}");
    broker.signal(Signal::TERM);
    assert!(broker.end().status.success());
}

#[test]
fn check_names_unusable_oauth_keys_and_missing_authorities() {
    let home = Home::new();
    let check = |jwks: &str, code: i32, expected: &str| {
        let config =
            home.file("quire.toml", format!("[oauth]\nissuer = 'i'\naudiences = ['a']\njwks = '{jwks}'"));
        let mut command = home.quire(&["broker", "--check", "--config", path(&config)]);
        let ended = command.env("SSL_CERT_FILE", home.file("empty.pem", "")).assert().code(code);
        let stderr = String::from_utf8_lossy(&ended.get_output().stderr);
        assert!(stderr.contains(expected), "{stderr}");
    };
    let good = format!(r#"{{"kty": "RSA", "e": "AQAB", "n": "{}"}}"#, "_".repeat(344));
    let short = r#"{"kty": "RSA", "e": "AQAB", "n": "AQAB", "kid": "old"}"#;
    let named = "key \"old\" of oauth.jwks cannot be used: its modulus has 17 bits";
    for (keys, code, expected) in
        [(&*good, 0, "fine"), (&format!("{good},{short}"), 0, named), (short, 2, named)]
    {
        check(path(&home.file("keys.json", format!(r#"{{"keys": [{keys}]}}"#))), code, expected);
    }
    check(path(&home.path().join("missing.json")), 0, "warning: cannot load the keys");
    let issuer = TcpListener::bind("127.0.0.1:0").expect("a port");
    check(&format!("https://{}", issuer.local_addr().expect("bound")), 2, "no trusted authorities");
}

#[test]
fn kubernetes_and_empty_variables_are_ignored() {
    let home = Home::new();
    let check = || home.quire(&["broker", "--check", "--config", path(&write_config(&home))]);
    let variables = [
        ("QUIRE_BROKER_PORT", "tcp://127.0.0.1:9440"),
        ("QUIRE_BROKER_PORT_9440_UDP_ADDR", "127.0.0.1"),
        ("QUIRE_BROKER_SERVICE_HOST", "127.0.0.1"),
        ("QUIRE_ADMIN_0_SERVICE_PORT_HTTP", "9644"),
        ("QUIRE_BROKER_SHARDS", ""),
        ("QUIRE_NETWORK_LISTEN", ""),
    ];
    check().envs(variables).assert().success();
    // This value does not come from Kubernetes, so the unknown option is an error.
    check().env("QUIRE_BROKER_PORT", "9440").assert().code(2);
}

#[test]
fn dev_logs_when_a_warning_clears() -> std::io::Result<()> {
    let (home, collector) = (Home::new(), TcpListener::bind("127.0.0.1:0")?);
    let endpoint = format!("http://{}", collector.local_addr()?);
    let args = "dev --json --ephemeral --listen 127.0.0.1:0 --admin 127.0.0.1:0 --kafka 127.0.0.1:0";
    let variables =
        [("OTEL_EXPORTER_OTLP_ENDPOINT", endpoint.as_ref()), ("OTEL_BSP_SCHEDULE_DELAY", "1".as_ref())];
    let mut broker = home.spawn_with(&Vec::from_iter(args.split(' ')), &variables);
    broker.line();
    home.stdout(&["topic", "create", "orders", "--partitions", "1"]);
    // The third export begins after the outcome of the second is logged.
    for status in ["400 Bad Request", "200 OK", "200 OK"] {
        home.stdout(&["produce", "orders", "value", "--trace"]);
        let (mut export, _) = collector.accept()?;
        export.read_exact(&mut [0])?;
        write!(export, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n")?;
        export.shutdown(std::net::Shutdown::Write)?;
        export.read_to_end(&mut Vec::new())?;
    }
    broker.signal(Signal::TERM);
    let log = text(&broker.end().stderr);
    assert!(log.contains("INFO no longer reported: broker 1 cannot export traces"), "{log}");
    assert!(!log.contains("topic created"), "{log}");
    Ok(())
}
