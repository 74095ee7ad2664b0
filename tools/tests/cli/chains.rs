//! A company's certificate chain, and the clients that need its root.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::support::{Home, error_text, path, text};

fn certificate_params(name: &str, is_ca: IsCa) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::new([name.to_owned()]).expect("a host name");
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = is_ca;
    (params, KeyPair::generate().expect("a key"))
}

/// Returns the root's PEM, and a PEM with the key, certificate and intermediate for `localhost`.
fn company_ca_chain() -> (String, String) {
    let authority = IsCa::Ca(BasicConstraints::Unconstrained);
    let (params, key) = certificate_params("top", authority);
    let root = CertifiedIssuer::self_signed(params, key).expect("it can be signed");
    let (params, key) = certificate_params("middle", authority);
    let middle = CertifiedIssuer::signed_by(params, key, &root).expect("it can be signed");
    let (params, key) = certificate_params("localhost", IsCa::NoCa);
    let leaf = params.signed_by(&key, &middle).expect("it can be signed");
    (root.pem(), key.serialize_pem() + &leaf.pem() + &middle.pem())
}

/// Regression: the check passed, but librdkafka failed with the printed settings.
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
