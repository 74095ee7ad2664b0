//! Tokens are signed here without the crate that verifies them. Time is paused, and the issuer is a closure.

use std::assert_matches;
use std::cell::{Cell, RefCell};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use futures_util::future::join_all;
use quire_base::http::Url;
use quire_engine::rng::{Random, SplitMix64};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::sleep;

use super::*;

const NOW: Timestamp = Timestamp(1_000_000);

fn config() -> OAuthConfig {
    OAuthConfig {
        issuer: "issuer".into(),
        audiences: vec!["quire".into()],
        jwks: KeySource::File("unused".into()),
        audience_claim: None,
        jwks_token_file: None,
        authorities: None,
        principal_claim: "azp".into(),
        refresh: Duration::from_secs(300),
        leeway: Duration::from_secs(30),
    }
}

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).expect("every seed is a key")
}

fn jwk(number: u8) -> Value {
    json!({"kty": "OKP", "crv": "Ed25519", "kid": number.to_string(), "x": BASE64.encode(key(number).public_key())})
}

fn key_set(keys: &[Value]) -> KeySet {
    KeySet::parse(json!({"keys": keys}).to_string().as_bytes()).expect("a key set")
}

/// Replaces fields of an object; `null` removes one.
fn changed(mut object: Value, changes: &Value) -> Value {
    let fields = object.as_object_mut().expect("an object");
    fields.extend(changes.as_object().cloned().expect("an object"));
    fields.retain(|_, value| !value.is_null());
    object
}

fn unsigned(header: &Value, changes: &Value) -> String {
    let claims = changed(
        json!({"iss": "issuer", "aud": "quire", "azp": "billing", "sub": "other", "exp": 1060}),
        changes,
    );
    [header, &claims].map(|part| BASE64.encode(part.to_string())).join(".")
}

fn signed(number: u8, message: &str) -> String {
    format!("{message}.{}", BASE64.encode(key(number).sign(message.as_bytes())))
}

fn token(number: u8, changes: &Value) -> String {
    signed(number, &unsigned(&json!({"alg": "EdDSA", "kid": number.to_string()}), changes))
}

#[test]
fn every_claim_is_checked() {
    let verify = |changes: &Value| key_set(&[jwk(1)]).verify(&token(1, changes), &config(), NOW);
    let expected = VerifiedToken {
        principal: "billing".into(),
        expires_at: Timestamp(1_060_000),
        accepted_until: Timestamp(1_090_000),
    };
    assert_eq!(verify(&json!({})), Ok(expected));
    for changes in [
        json!({"aud": ["other", "quire"]}),
        json!({"exp": 970.5}),
        json!({"nbf": 1030}),
        json!({"exp": 1e300}),
    ] {
        assert!(verify(&changes).is_ok(), "{changes}");
    }
    for (changes, expected) in [
        (json!({"iss": "issuer/"}), "oauth.issuer"),
        (json!({"iss": null}), "lacks the claim"),
        (json!({"aud": ["other"]}), "oauth.audiences"),
        (json!({"aud": 7}), "wrong type"),
        (json!({"iss": 7}), "wrong type"),
        (json!({"aud": []}), "oauth.audiences"),
        (json!({"aud": null}), "lacks the claim"),
        (json!({"exp": 970}), "has expired"),
        (json!({"exp": null}), "claim exp"),
        (json!({"exp": "1060"}), "claim exp"),
        (json!({"nbf": 1031}), "not valid yet"),
        (json!({"nbf": "0"}), "not valid yet"),
        (json!({"azp": null}), "principal_claim"),
        (json!({"azp": ["billing"]}), "principal_claim"),
    ] {
        let outcome = verify(&changes);
        let why = match (outcome, expected) {
            (Err(TokenError::OutsideLifetime(why)), "has expired" | "not valid yet") => why,
            (Err(TokenError::Invalid(why)), _) if !["has expired", "not valid yet"].contains(&expected) => {
                why
            }
            (outcome, _) => panic!("{changes}: {outcome:?}"),
        };
        assert!(why.contains(expected), "{changes}: {why}");
    }
}

#[test]
fn only_the_issuers_public_signature_keys_verify() {
    let keys = key_set(&[
        json!({"kty": "oct", "kid": "shared", "k": BASE64.encode("secret")}),
        json!({"kty": "future"}),
        json!(7),
        jwk(1),
        jwk(2),
        changed(jwk(3), &json!({"use": "enc"})),
        changed(jwk(4), &json!({"alg": "ES256"})),
    ]);
    assert_eq!(keys.count(), 2);
    let verify = |token: &str| keys.verify(token, &config(), NOW).map(drop);
    let with_header = |number, header: Value| signed(number, &unsigned(&header, &json!({})));
    assert_eq!(verify(&with_header(2, json!({"alg": "EdDSA"}))), Ok(()), "the key id is optional");
    for token in [
        token(3, &json!({})),
        with_header(2, json!({"alg": "EdDSA", "kid": "1"})),
        with_header(1, json!({"alg": "RS256", "kid": "1"})),
        with_header(5, json!({"alg": "EdDSA", "jwk": jwk(5)})),
    ] {
        assert_eq!(verify(&token), Err(TokenError::UnknownKey), "{token}");
    }
    assert_eq!(verify(&token(4, &json!({}))), Err(TokenError::UnusableKey));
    let shared = unsigned(&json!({"alg": "HS256", "kid": "shared"}), &json!({}));
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, b"secret"), shared.as_bytes());
    for token in [
        format!("{shared}.{}", BASE64.encode(tag)),
        format!("{}.", unsigned(&json!({"alg": "none"}), &json!({}))),
        with_header(1, json!({"alg": "EdDSA", "crit": ["future"], "future": 1})),
    ] {
        assert_matches!(verify(&token), Err(TokenError::Invalid(_)), "{token}");
    }
}

#[test]
fn the_audience_comes_from_one_claim() {
    let cognito = json!({"aud": null, "client_id": "quire", "token_use": "access"});
    for (claim, changes, is_accepted) in [
        (None, cognito.clone(), true),
        (None, json!({"aud": null, "client_id": "other", "token_use": "access"}), false),
        (None, json!({"aud": "other", "client_id": "quire", "token_use": "access"}), false),
        (None, json!({"aud": null, "client_id": "quire"}), false),
        (Some("aud"), cognito, false),
        (Some("cid"), json!({"aud": null, "cid": "quire"}), true),
        (Some("cid"), json!({"aud": "other", "cid": ["a", "quire"]}), true),
        (Some("cid"), json!({"cid": "other"}), false),
        (Some("cid"), json!({}), false),
    ] {
        let config = OAuthConfig { audience_claim: claim.map(str::to_owned), ..config() };
        let outcome = key_set(&[jwk(1)]).verify(&token(1, &changes), &config, NOW);
        assert_eq!(outcome.is_ok(), is_accepted, "{claim:?} {changes}");
    }
}

#[test]
fn every_spelling_of_a_key_verifies() -> Result<(), aws_lc_rs::error::Unspecified> {
    let [by_rsa, by_ecdsa] =
        ["RS256", "ES256"].map(|alg| unsigned(&json!({"alg": alg, "kid": "1"}), &json!({})));
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048)?;
    let mut rsa_signature = [0; 256];
    rsa.sign(&signature::RSA_PKCS1_SHA256, &SystemRandom::new(), by_rsa.as_bytes(), &mut rsa_signature)?;
    let modulus = x509_parser::der_parser::parse_der(rsa.public_key().as_ref()).expect("DER").1[0]
        .as_slice()
        .expect("a number")[1..]
        .to_vec();
    // One key in 256 has a first coordinate with a leading zero.
    let ecdsa = loop {
        let key = EcdsaKeyPair::generate(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)?;
        if key.public_key().as_ref()[1] == 0 {
            break key;
        }
    };
    let (x, y) = ecdsa.public_key().as_ref()[1..].split_at(32);
    let tokens = [
        format!("{by_rsa}.{}", BASE64.encode(rsa_signature)),
        format!("{by_ecdsa}.{}", BASE64.encode(ecdsa.sign(&SystemRandom::new(), by_ecdsa.as_bytes())?)),
    ];
    let spellings: [fn(&[u8]) -> String; 4] = [
        |number| BASE64.encode(number),
        |number| BASE64.encode([&[0], number].concat()),
        |number| BASE64.encode(number.strip_prefix(&[0]).unwrap_or(number)),
        |number| number.chunks(57).map(|line| BASE64_STANDARD.encode(line) + "\r\n").collect(),
    ];
    for spell in spellings {
        for fields in [json!({"kid": "1"}), json!({"kid": 1, "x5c": "", "use": "", "alg": ""}), json!({})] {
            let keys = [
                json!({"kty": "RSA", "alg": "RSA", "n": spell(&modulus), "e": spell(&[1, 0, 1])}),
                json!({"kty": "EC", "crv": "P-256", "x": spell(x), "y": spell(y)}),
            ];
            let listed = json!({"keys": keys.map(|key| changed(key, &fields))}).to_string();
            let keys = KeySet::parse(listed.as_bytes()).expect("a key set");
            assert!(tokens.iter().all(|token| keys.verify(token, &config(), NOW).is_ok()), "{listed}");
        }
    }
    Ok(())
}

#[test]
fn an_es512_token_passes_the_same_checks() -> Result<(), aws_lc_rs::error::Unspecified> {
    let own = EcdsaKeyPair::generate(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)?;
    let foreign = EcdsaKeyPair::generate(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)?;
    let (x, y) = own.public_key().as_ref()[1..].split_at(66);
    let keys = key_set(&[
        json!({"kty": "EC", "crv": "P-521", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y)}),
    ]);

    for (key, header, claims, is_accepted) in [
        (&own, json!({}), json!({}), true),
        (&own, json!({"kid": null}), json!({}), true),
        (&foreign, json!({}), json!({}), false),
        (&own, json!({"kid": "2"}), json!({}), false),
        (&own, json!({"alg": "none"}), json!({}), false),
        (&own, json!({"alg": "ES384"}), json!({}), false),
        (&own, json!({"crit": ["future"]}), json!({}), false),
        (&own, json!({}), json!({"iss": "other"}), false),
        (&own, json!({}), json!({"iss": null}), false),
        (&own, json!({}), json!({"aud": "other"}), false),
        (&own, json!({}), json!({"exp": 970}), false),
    ] {
        let message = unsigned(&changed(json!({"alg": "ES512", "kid": "1"}), &header), &claims);
        let token =
            format!("{message}.{}", BASE64.encode(key.sign(&SystemRandom::new(), message.as_bytes())?));
        assert_eq!(keys.verify(&token, &config(), NOW).is_ok(), is_accepted, "{header} {claims}");
    }
    Ok(())
}

#[test]
fn a_key_with_only_a_certificate_verifies() -> anyhow::Result<()> {
    for (alg, kind, ecdsa) in [
        ("RS256", &rcgen::PKCS_RSA_SHA256, None),
        ("EdDSA", &rcgen::PKCS_ED25519, None),
        ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256, Some(&signature::ECDSA_P256_SHA256_FIXED_SIGNING)),
        ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384, Some(&signature::ECDSA_P384_SHA384_FIXED_SIGNING)),
        ("ES512", &rcgen::PKCS_ECDSA_P521_SHA512, Some(&signature::ECDSA_P521_SHA512_FIXED_SIGNING)),
    ] {
        let key = rcgen::KeyPair::generate_for(kind)?;
        let certificate = rcgen::CertificateParams::default().self_signed(&key)?;
        let keys =
            key_set(&[json!({"kid": "1", "alg": alg, "x5c": [BASE64_STANDARD.encode(certificate.der())]})]);

        let message = unsigned(&json!({"alg": alg, "kid": "1"}), &json!({}));
        let signature = match ecdsa {
            // Tokens encode these signatures otherwise than certificates.
            Some(fixed) => BASE64.encode(
                EcdsaKeyPair::from_pkcs8(fixed, &key.serialize_der())?
                    .sign(&SystemRandom::new(), message.as_bytes())?,
            ),
            None => BASE64.encode(rcgen::SigningKey::sign(&key, message.as_bytes())?),
        };
        assert_eq!(keys.verify(&format!("{message}.{signature}"), &config(), NOW).map(drop), Ok(()), "{alg}");
    }
    Ok(())
}

#[test]
fn an_unusable_key_is_named_with_its_cause() {
    let rsa = |modulus: &[u8], exponent| json!({"kty": "RSA", "n": BASE64.encode(modulus), "e": exponent});
    for (changes, expected) in [
        (rsa(&[255; 128], "AQAB"), "modulus has 1024 bits"),
        (rsa(&[254; 256], "AQAB"), "modulus is even"),
        (rsa(&[255; 256], "AA"), "exponent has 0 bits"),
        (rsa(&[255; 256], "?"), "field e is not Base64"),
        (rsa(&[], "AQAB"), "lacks the field n"),
        (json!({"kty": "EC", "crv": "P-384", "y": "AQ"}), "not on its curve"),
        (json!({"crv": "Ed448"}), "curve is not"),
        (json!({"x": null, "x5c": ["AQ"]}), "field x5c"),
        (json!({"kty": "EC", "crv": "P-521", "alg": "ES256"}), "field alg"),
        (json!({"x": "AQ"}), "32 bytes"),
        (json!({"alg": "RS256"}), "field alg"),
        (json!({"use": "tls"}), "field use"),
        (json!({"kty": "oct"}), "shared secret"),
    ] {
        let keys = key_set(&[changed(jwk(1), &changes), jwk(2), changed(jwk(3), &json!({"use": "enc"}))]);
        assert_eq!((keys.count(), keys.unusable.len()), (1, 1), "{changes}");
        let text = keys.unusable[0].to_string();
        assert!(text.starts_with("key \"1\" of") && text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn each_load_sends_the_current_bearer_token() -> std::io::Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let file = tempfile::NamedTempFile::new()?;
    let jwks = KeySource::Url(Url::parse(&format!("http://{}", listener.local_addr()?)).expect("a URL"));
    let config = OAuthConfig { jwks, jwks_token_file: Some(file.path().into()), ..config() };
    let variants = |token| quire_test_support::saved_variants(token).map(|(_, saved)| (token, saved));
    for (token, saved) in ["first", "second"].into_iter().flat_map(variants) {
        std::fs::write(&file, saved)?;
        let issuer = async {
            let mut lines = BufReader::new(listener.accept().await?.0).lines();
            let mut status = 401;
            while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
                if line == format!("authorization: Bearer {token}") {
                    status = 200;
                }
            }
            let response = format!("HTTP/1.1 {status} \r\n\r\n{}", json!({"keys": [jwk(1)]}));
            lines.get_mut().write_all(response.as_bytes()).await
        };
        let (served, keys) = tokio::join!(issuer, source::load(&config));
        served?;
        assert_eq!(keys.map(|keys| keys.count()), Ok(1));
    }
    for (contents, cause) in [("", "is empty"), ("secret\nsecret", "one line")] {
        std::fs::write(&file, contents)?;
        assert!(source::load(&config).await.is_err_and(|why| why.contains(cause) && !why.contains("secret")));
    }
    Ok(())
}

#[test]
fn damaged_tokens_are_rejected_and_damaged_keys_cause_no_panic() {
    let mut random = SplitMix64::new(1);
    let mut damage = |text: &str| {
        let mut bytes = text.as_bytes().to_vec();
        let at = random.next_u64() as usize % bytes.len();
        let letter = b"AZaz09-_.\"}"[random.next_u64() as usize % 11];
        match random.next_u64() % 3 {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, letter),
            _ => _ = bytes.remove(at),
        }
        String::from_utf8(bytes).expect("ASCII")
    };
    let valid = token(1, &json!({}));
    let listed = json!({"keys": [jwk(1)]}).to_string();
    let keys = key_set(&[jwk(1)]);
    let mut parsed = 0;
    for _ in 0..2000 {
        let damaged = damage(&valid);
        assert!(keys.verify(&damaged, &config(), NOW).is_err(), "{damaged}");
        if let Some(keys) = KeySet::parse(damage(&listed).as_bytes()) {
            let _ = keys.verify(&valid, &config(), NOW);
            parsed += 1;
        }
    }
    assert!(parsed > 100, "{parsed}");
}

#[tokio::test(start_paused = true)]
async fn keys_follow_the_issuer_and_outlast_its_outage() {
    let issuer = Issuer::new(config());
    let published = RefCell::new(Some(vec![jwk(1)]));
    let loads = Cell::new(0);
    let load = || async {
        loads.set(loads.get() + 1);
        let keys = published.borrow().as_deref().map(key_set);
        sleep(Duration::from_millis(10)).await;
        keys.ok_or_else(|| "it is down".to_owned())
    };
    let verify = async |number| issuer.verify(&token(number, &json!({})), || NOW).await.map(drop);
    let script = async {
        assert_eq!(verify(1).await, Ok(()), "the first login waits for the first load");
        published.replace(Some(vec![jwk(1), jwk(2)]));
        assert_eq!((verify(2).await, loads.get()), (Ok(()), 2));

        let start = Instant::now();
        for _ in 0..5 {
            assert_eq!(join_all([3, 4, 5].map(&verify)).await, [Err(TokenError::UnknownKey); 3]);
        }
        assert_eq!(
            (loads.get(), start.elapsed()),
            (7, 5 * LOAD_PAUSE),
            "logins share loads, which keep their distance"
        );

        published.replace(None);
        assert_eq!(verify(3).await, Err(TokenError::KeysUnavailable));
        sleep(2 * config().refresh).await;
        assert_eq!(verify(1).await, Ok(()));

        for (kept, withdrawn, wait) in [(2, 1, RETRY_INTERVAL), (1, 2, config().refresh)] {
            published.replace(Some(vec![jwk(kept)]));
            sleep(wait + Duration::from_secs(1)).await;
            assert_eq!(verify(withdrawn).await, Err(TokenError::UnknownKey));
        }
    };
    tokio::select! {
        () = issuer.refresh_keys_with(load) => unreachable!("it runs forever"),
        () = script => {}
    }
}
