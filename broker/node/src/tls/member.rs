//! A broker's certificates and keys, in the folder `tls` of its data directory.
//!
//! | file | content |
//! |---|---|
//! | `authority.pem` | the cluster's certificate authority; two during a rotation |
//! | `broker.pem`, `broker.key` | this broker's identity, for clients and other brokers |
//! | `client.pem`, `client.key` | an administrator's identity, for local tools |
//! | `seal.key` | encrypts the authority's key in the metadata; on controllers, unless a passphrase is used |
//! | `authority.key` | on the first broker, until the metadata stores it encrypted |
//! | `reset.key` | see `reset.rs` |
//!
//! A joining broker's keys are durable before its request, so that it retries with them after a crash.

use std::path::Path;

use quire_base::hex::{hex, unhex};
use quire_base::random::random;
use quire_protocol::BrokerId;
use rcgen::KeyPair;

use super::authority::{self, PublicKey};
use super::certificates::{self, CertificatesError, Identity, admin_subject};
use super::folder::{FileKind, Folder};
use super::peers::broker_subject;
use super::seal::SealKey;
use crate::net::reset::ResetKey;

/// The certificates and keys of a cluster member.
#[derive(Debug, Clone)]
pub struct BrokerCredentials {
    pub authority_pem: String,
    pub broker: Identity,
    pub client: Identity,
    pub reset_key: ResetKey,
    /// Decrypts the certificate authority in the metadata.
    pub seal_key: Option<SealKey>,
    /// The authority's private key, until the metadata stores it.
    pub authority_key_pem: Option<String>,
}

/// The public keys for which a joining broker requests certificates.
pub struct JoiningKeys {
    pub broker: PublicKey,
    pub client: PublicKey,
}

/// Whether clients may already trust an authority that a founding broker finds on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingAuthority {
    /// An interrupted start left it, so it may be replaced.
    Unused,
    /// Clients trust it, and could not connect if it were replaced.
    Trusted,
}

/// Creates the missing certificates and keys of a cluster's first broker. Safe to repeat after a crash.
pub fn create_for_founder(
    dir: &Path,
    broker: BrokerId,
    names: &[String],
    before: ExistingAuthority,
) -> Result<(), CertificatesError> {
    let mut folder = Folder::open(dir)?;
    let authority = match certificates::ensure_authority(&mut folder) {
        Err(CertificatesError::Authority { .. }) if before == ExistingAuthority::Unused => {
            certificates::create_authority(&mut folder)?
        }
        authority => authority?,
    };
    certificates::ensure_leaf(&authority, &mut folder, "broker", &broker_subject(broker, names))?;
    certificates::ensure_leaf(&authority, &mut folder, "client", &admin_subject())?;
    if folder.read("seal.key")?.is_none() {
        folder.replace("seal.key", format!("{}\n", hex(&random::<{ SealKey::LEN }>())), FileKind::Key);
    }
    certificates::ensure_reset_key(&mut folder)?;
    folder.store()
}

/// Returns the keys to join with. Missing ones are created and synced first.
pub fn joining_keys(dir: &Path) -> Result<JoiningKeys, CertificatesError> {
    let mut folder = Folder::open(dir)?;
    let keys = JoiningKeys {
        broker: joining_key(&mut folder, "broker.key")?,
        client: joining_key(&mut folder, "client.key")?,
    };
    folder.store()?;
    Ok(keys)
}

fn joining_key(folder: &mut Folder<'_>, file: &str) -> Result<PublicKey, CertificatesError> {
    if let Some(key) = folder.read(file)?.and_then(|pem| KeyPair::from_pem(&pem).ok()) {
        return Ok(PublicKey::of(&key));
    }
    let key = authority::new_key()?;
    folder.replace(file, key.serialize_pem(), FileKind::Key);
    Ok(PublicKey::of(&key))
}

/// The certificates that a joining broker received from the cluster.
#[derive(Debug)]
pub struct IssuedCertificates<'a> {
    pub authority_pem: &'a str,
    pub broker_certificate_pem: &'a str,
    pub client_certificate_pem: &'a str,
    /// The key that decrypts the certificate authority in the metadata; empty if the cluster sent none.
    pub seal_key: &'a [u8],
}

/// Stores the received certificates beside their keys.
pub fn store_issued(dir: &Path, joined: &IssuedCertificates<'_>) -> Result<(), CertificatesError> {
    let mut folder = Folder::open(dir)?;
    if !joined.seal_key.is_empty() {
        folder.replace("seal.key", format!("{}\n", hex(joined.seal_key)), FileKind::Key);
    }
    folder.replace("authority.pem", joined.authority_pem, FileKind::Certificate);
    folder.replace("broker.pem", joined.broker_certificate_pem, FileKind::Certificate);
    folder.replace("client.pem", joined.client_certificate_pem, FileKind::Certificate);
    folder.store()
}

/// Reads the certificates and keys. Fails if an irreplaceable file is missing; the broker must then rejoin.
pub fn open(dir: &Path, passphrase: Option<&str>) -> Result<BrokerCredentials, CertificatesError> {
    let mut folder = Folder::open(dir)?;
    let read =
        |name: &str| folder.read(name)?.ok_or_else(|| CertificatesError::Missing { path: folder.path(name) });
    let identity = |file: &str| {
        Ok::<_, CertificatesError>(Identity {
            certificate_pem: read(&format!("{file}.pem"))?,
            key_pem: read(&format!("{file}.key"))?,
        })
    };
    let authority_pem = read("authority.pem")?;
    let broker = identity("broker")?;
    let client = identity("client")?;
    let held = folder.read("seal.key")?.and_then(|digits| unhex(digits.trim())).map(SealKey::Held);
    let member = BrokerCredentials {
        authority_pem,
        broker,
        client,
        seal_key: passphrase.map(|text| SealKey::Passphrase(text.to_owned())).or(held),
        authority_key_pem: folder.read("authority.key")?,
        reset_key: certificates::ensure_reset_key(&mut folder)?,
    };
    folder.store()?;
    Ok(member)
}

/// Deletes the authority's key file, once the metadata stores the key encrypted.
pub fn delete_authority_key(dir: &Path) -> Result<(), CertificatesError> {
    Folder::open(dir)?.remove("authority.key")
}

/// Stores the files that differ between `before` and `now`.
pub fn store_renewed(
    dir: &Path,
    before: &BrokerCredentials,
    now: &BrokerCredentials,
) -> Result<(), CertificatesError> {
    let mut folder = Folder::open(dir)?;
    if before.authority_pem != now.authority_pem {
        folder.replace("authority.pem", &*now.authority_pem, FileKind::Certificate);
    }
    for (file, before, now) in
        [("broker", &before.broker, &now.broker), ("client", &before.client, &now.client)]
    {
        if before.certificate_pem != now.certificate_pem {
            folder.replace(format!("{file}.key"), &*now.key_pem, FileKind::Key);
            folder.replace(format!("{file}.pem"), &*now.certificate_pem, FileKind::Certificate);
        }
    }
    folder.store().inspect(|()| tracing::info!(dir = %dir.display(), "certificates renewed"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::super::authority::Authority;
    use super::super::parsed::CertificateInfo;
    use super::super::seal;
    use super::*;

    const BROKER: BrokerId = BrokerId(1);

    fn founder_credentials(dir: &Path, names: &[&str]) -> BrokerCredentials {
        let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
        create_for_founder(dir, BROKER, &names, ExistingAuthority::Trusted).expect("made");
        open(dir, None).expect("all is there")
    }

    #[test]
    fn repeated_creation_keeps_all_certificates_and_keys() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let first = founder_credentials(dir.path(), &["localhost"]);
        let again = founder_credentials(dir.path(), &["localhost"]);
        assert_eq!(first.authority_pem, again.authority_pem);
        assert_eq!(first.broker.certificate_pem, again.broker.certificate_pem);
        assert_eq!(first.client.key_pem, again.client.key_pem);
        assert_eq!(first.reset_key, again.reset_key);
        let key = again.authority_key_pem.expect("it is not in the metadata yet");
        let authority = Authority::from_pem(again.authority_pem, &key).expect("they belong together");
        let sealed = seal::seal(&authority, first.seal_key.as_ref().expect("drawn"), "c1");
        assert!(seal::unseal(&sealed, again.seal_key.as_ref(), "c1").is_ok());
        for key in ["authority.key", "broker.key", "client.key", "reset.key", "seal.key"] {
            let mode = fs::metadata(dir.path().join(key)).expect("there").permissions().mode();
            assert_eq!(mode & 0o777, 0o600, "{key} is for its owner only");
        }
        delete_authority_key(dir.path()).expect("removed");
        assert!(open(dir.path(), Some("phrase")).expect("all else is there").authority_key_pem.is_none());
    }

    #[test]
    fn the_clients_certificate_names_the_administrator() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let made = founder_credentials(dir.path(), &[]);
        let parsed = CertificateInfo::from_pem(&made.client.certificate_pem).expect("PEM");
        assert_eq!(parsed.common_name.as_deref(), Some(certificates::ADMINISTRATOR));
    }

    #[test]
    fn mismatched_certificate_is_reissued_by_the_same_authority() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let first = founder_credentials(dir.path(), &["localhost"]);
        let renamed = founder_credentials(dir.path(), &["localhost", "log.example"]);
        assert_eq!(first.authority_pem, renamed.authority_pem);
        assert_ne!(first.broker.certificate_pem, renamed.broker.certificate_pem);
        assert_eq!(first.client.certificate_pem, renamed.client.certificate_pem);
        fs::write(dir.path().join("broker.key"), &first.client.key_pem).expect("written");
        let healed = founder_credentials(dir.path(), &["localhost", "log.example"]);
        assert_ne!(renamed.broker.certificate_pem, healed.broker.certificate_pem);
    }

    #[test]
    fn an_authority_that_clients_trust_is_never_replaced() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let first = founder_credentials(dir.path(), &[]);
        fs::remove_file(dir.path().join("authority.key")).expect("removed");
        let refused = create_for_founder(dir.path(), BROKER, &[], ExistingAuthority::Trusted);
        assert_matches!(refused, Err(CertificatesError::Authority { .. }));
        create_for_founder(dir.path(), BROKER, &[], ExistingAuthority::Unused).expect("no client trusts it");
        assert_ne!(open(dir.path(), None).expect("made").authority_pem, first.authority_pem);
    }

    #[test]
    fn joining_broker_reuses_its_keys_after_a_crash() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let first = joining_keys(dir.path()).expect("made");
        let again = joining_keys(dir.path()).expect("read");
        assert_eq!((first.broker, first.client), (again.broker, again.client));
        let error = open(dir.path(), None).expect_err("the cluster gave nothing yet");
        assert_matches!(error, CertificatesError::Missing { .. }, "{error}");
    }
}
