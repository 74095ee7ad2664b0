//! A company's certificate chain, and the clients that need its root.

use quire_test_support::block_until;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::support::{Home, error_text, path, text};

fn certificate_params(name: &str, is_ca: IsCa) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a host name");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    params.use_authority_key_identifier_extension = true;
    (params, KeyPair::generate().expect("a key"))
}

/// Returns the root's PEM, and a PEM with the key, certificate and intermediate for `localhost`.
pub fn company_ca_chain() -> (String, String) {
    let authority = IsCa::Ca(BasicConstraints::Unconstrained);
    let (params, key) = certificate_params("top", authority);
    let root = CertifiedIssuer::self_signed(params, key).expect("it can be signed");
    let (params, key) = certificate_params("middle", authority);
    let middle = CertifiedIssuer::signed_by(params, key, &root).expect("it can be signed");
    let (params, key) = certificate_params("localhost", IsCa::NoCa);
    let leaf = params.signed_by(&key, &middle).expect("it can be signed");
    (root.pem(), key.serialize_pem() + &leaf.pem() + &middle.pem())
}

#[test]
fn a_missing_root_is_named_or_taken_from_a_file_or_the_system() {
    let (home, (root_pem, identity)) = (Home::new(), company_ca_chain());
    let (root, identity) = (home.file("root.pem", &root_pem), home.file("identity.pem", identity));
    let config = format!(
        "[tls]\ncertificate = {identity:?}\nkey = {identity:?}\n[kafka]\nlisten = ['127.0.0.1:0']\nsecurity = ['tls']\n"
    );
    let (config, data) = (home.file("quire.toml", config), home.path().join("broker"));
    let args =
        ["broker", "-c", path(&config), "--data", path(&data), "--no-admin", "--listen", "127.0.0.1:0"];
    let mut broker = home.spawn(&args);
    let mut logged = String::new();
    let port = (0..1000).find_map(|_| {
        let line = broker.error_line();
        logged.push_str(&line);
        Some(line.split_once("clients are served on 127.0.0.1:")?.1.split(';').next()?.to_owned())
    });
    assert!(logged.contains("lacks its root certificate: it ends before \"CN=top\""), "{logged}");
    home.stdout(&["cluster", "profile", "--data", path(&data)]);
    let at = format!("localhost:{}", port.expect("it says where"));

    let check = ["kafka", "check", &at, "--security", "tls"];
    let settings = ["kafka", "client-config", &at, "--security", "tls", "--for"];
    let (out, err) = home.output(&check, 1);
    assert!(out.contains("the root certificate is missing") && err.contains("--ca-file"));
    for (library, needs_root) in [("librdkafka", true), ("python", true), ("kafkajs", true), ("java", false)]
    {
        let printed = home.quire(&[&settings[..], &[library]].concat()).assert().success();
        assert_eq!(text(&printed.get_output().stderr).contains("\"CN=top\""), needs_root, "{library}");
    }

    // The key in the second file must stay out of the settings.
    let with_key =
        home.file("with-key.pem", root_pem.clone() + &company_ca_chain().1.replace("CERTIFICATE", "OTHER"));
    for (flags, system) in [(&["--ca-file", path(&with_key)][..], &config), (&[], &root)] {
        let run = |args: &[&[&str]]| {
            let ran = home.quire(&args.concat()).env("SSL_CERT_FILE", system).assert().success();
            assert_eq!(error_text(ran.get_output()), "");
            ran
        };
        run(&[&check, flags]);
        let printed = text(&run(&[&settings, &["librdkafka"], flags]).get_output().stdout);
        assert!(printed.contains(&root_pem) && !printed.contains("KEY"), "{printed}");
    }
    home.expect_failure(&[&check[..], &["--ca-file", path(&config)]].concat(), 2);
    home.expect_failure(&["kafka", "check", &at, "--ca-file", path(&root)], 2);
}

#[test]
fn the_check_names_a_certificate_that_cannot_be_used() {
    let (home, (root, identity)) = (Home::new(), company_ca_chain());
    let check = |bytes: &[u8], code| {
        let file = home.file("identity.pem", bytes);
        let config = home.file("quire.toml", format!("[tls]\ncertificate = {file:?}\nkey = {file:?}\n"));
        home.output(&["broker", "-c", path(&config), "--check"], code).1
    };
    let joined = format!("{identity}{root}");
    assert!(check(&[b"# K\xf6ln\n", joined.as_bytes()].concat(), 0).contains("fine"));
    assert!(check(format!("{}{root}", identity.trim_end()).as_bytes(), 2).contains("does not start a line"));
    assert!(
        check(joined.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY").as_bytes(), 2).contains("passphrase")
    );
    assert!(check(&[0x30, 0x82, 9, 9, 2, 1, 3], 2).contains("openssl pkcs12"));

    let key = KeyPair::generate().expect("a key");
    let nameless = CertificateParams::default().self_signed(&key).expect("it can be signed");
    assert!(
        check((key.serialize_pem() + &nameless.pem()).as_bytes(), 0)
            .contains("no client is shown tls.certificate")
    );
}

#[test]
fn profiles_follow_a_change_of_the_companys_authority() {
    let home = Home::new();
    let [first, second, third] = [(); 3].map(|()| company_ca_chain());
    let install = |(root, identity): &(String, String), next_root: &str| {
        let written = home.file("next.pem", format!("{identity}{root}{next_root}"));
        std::fs::rename(written, home.path().join("tls.pem")).expect("renamed");
    };
    install(&first, &second.0);
    let config = home.file(
        "quire.toml",
        "[tls]\ncertificate = 'tls.pem'\nkey = 'tls.pem'\n"
            .replace("tls.pem", path(&home.path().join("tls.pem"))),
    );
    let data = home.path().join("broker");
    let mut broker = home.spawn(&[
        "broker",
        "-c",
        path(&config),
        "--data",
        path(&data),
        "--no-admin",
        "--listen",
        "127.0.0.1:0",
    ]);
    let mut wait_for_log =
        |words: &str| std::iter::repeat_with(|| broker.error_line()).find(|line| line.contains(words));
    let ready = wait_for_log("serves clients on 127.0.0.1:").expect("it is logged");
    let port: String =
        ready.split("127.0.0.1:").nth(1).expect("a port").chars().take_while(char::is_ascii_digit).collect();
    let address = format!("localhost:{port}");
    let write_profile = || home.stdout(&["cluster", "profile", "--data", path(&data), "--address", &address]);
    write_profile();

    // The user's profile lacks the announced root at first.
    let profile = home.stdout(&["user", "create", "billing"]);
    assert!(profile.contains(&second.0));
    let profile = home.file("billing.toml", profile.replace(&second.0, ""));
    let ping = ["ping", "--profile", path(&profile), "--broker", &address];
    home.stdout(&ping);
    install(&second, "");
    wait_for_log("loaded a new tls.certificate");
    home.stdout(&ping);

    install(&third, "");
    wait_for_log("now comes from another authority");
    home.quire(&ping).assert().failure();
    let local = data.join("client-profile.toml");
    block_until("the data directory's profile", || {
        std::fs::read_to_string(&local).is_ok_and(|text| text.contains(&third.0))
    });
    write_profile();
    home.stdout(&["topic", "list", "--broker", &address]);
}
