//! Each file that a user names has the same meaning, however an editor saved it.

use quire_test_support::saved_variants;

use crate::chains::company_ca_chain;
use crate::support::{Dev, Home, path, words};

#[test]
fn a_broker_reads_its_configuration_certificates_and_keys() {
    let (home, (root, identity)) = (Home::new(), company_ca_chain());
    let file = |name: &str| home.path().join(name);
    let [pem, authority, jwks] = ["identity", "root", "jwks"].map(file);
    let config = format!(
        "[tls]\ncertificate = {pem:?}\nkey = {pem:?}\nclient_authorities = {authority:?}\n\
         [oauth]\nissuer = 'i'\naudiences = ['a']\njwks = {jwks:?}"
    );
    // The check names the short key, which shows that it has read the configuration and the key set.
    let keys = format!(
        r#"{{"keys": [{{"kty": "RSA", "e": "AQAB", "n": "{}"}}, {{"kty": "RSA", "e": "AQAB", "n": "AQAB", "kid": "alté"}}]}}"#,
        "_".repeat(344)
    );
    let files = [("quire.toml", config), ("identity", identity), ("root", root), ("jwks", keys)];
    for (index, (variant, _)) in saved_variants("").into_iter().enumerate() {
        for (name, text) in &files {
            home.file(name, &saved_variants(text)[index].1);
        }
        let (_, stderr) = home.output(&["broker", "--check", "-c", path(&file("quire.toml"))], 0);
        assert!(stderr.contains("key \"alté\" of oauth.jwks"), "{variant}: {stderr}");
    }
}

#[test]
fn a_check_reads_the_files_of_a_mirrors_source() {
    let home = Home::new();
    let password = home.file("password", "one\ntwo\n");
    let source =
        format!("[mirror.sources.eu]\nbootstrap = ['127.0.0.1:1']\nuser = 'u'\npassword_file = {password:?}");
    let (_, stderr) = home.output(&["broker", "--check", "-c", path(&home.file("quire.toml", source))], 0);
    assert!(stderr.contains("could not mirror") && stderr.contains("several lines"), "{stderr}");
}

#[test]
fn the_console_reads_its_certificates() {
    let (home, (root, identity)) = (Home::new(), company_ca_chain());
    let broker = quire_test_support::reserve_address().expect("a port");
    let command = format!("console --login --json --listen 127.0.0.1:0 --broker {broker}");
    for ((variant, root), (_, identity)) in saved_variants(&root).into_iter().zip(saved_variants(&identity)) {
        let (root, identity) = (home.file("root", root), home.file("identity", identity));
        let files =
            ["--authority", path(&root), "--tls-certificate", path(&identity), "--tls-key", path(&identity)];
        let link = home.spawn(&[&words(&command)[..], &files].concat()).line();
        assert!(link.contains("https://"), "{variant}: {link}");
    }
}

#[test]
fn commands_read_profiles_passwords_declarations_and_schemas() {
    let dev = Dev::with_topic("t");
    let home = &dev.home;
    let declaration = "[[users]]\nname = 'ann'\npassword_file = 'password'";
    let declared = |bytes: &[u8]| home.stdout(&["apply", path(&home.file("apply.toml", bytes))]);
    home.file("password", "pä ss");
    assert!(declared(declaration.as_bytes()).contains("+ user ann"));
    for ((variant, password), (_, declaration)) in
        saved_variants("pä ss").into_iter().zip(saved_variants(declaration))
    {
        home.file("password", password);
        assert_eq!(declared(&declaration), "", "{variant}");
    }
    for (variant, password) in saved_variants("pé ncil") {
        home.run_with_stdin(&words("user password ann --yes --password-file -"), password);
        home.file("password", "pé ncil");
        assert_eq!(declared(declaration.as_bytes()), "", "{variant}");
    }

    home.run_with_stdin(&words("produce t"), "\x02\n");
    for (variant, schema) in saved_variants(
        "{\"type\": \"record\", \"name\": \"R\",\n\"fields\": [{\"name\": \"n\", \"type\": \"long\"}]}",
    ) {
        let schema = home.file("r.avsc", schema);
        assert_eq!(
            home.stdout(&["consume", "t", "--value-schema", path(&schema)]),
            "{\"n\":1}\n",
            "{variant}"
        );
    }

    let stored = home.path().join("saved.toml");
    home.stdout(&["user", "create", "bob", "--may", "consume:t", "--out", path(&stored)]);
    let profile = std::fs::read_to_string(&stored).expect("just written");
    for (variant, profile) in saved_variants(&profile) {
        home.file("saved.toml", profile);
        assert_eq!(home.stdout(&["consume", "t", "--profile", path(&stored)]), "\x02\n", "{variant}");
    }
}
