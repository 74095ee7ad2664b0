//! Finds chains that lack their root. rustls, Java and Go accept any trusted certificate as the end of a chain. OpenSSL, and with
//! it librdkafka and Node.js, accepts only a self-signed one.
//!
//! Certificates are matched by names and key identifiers. Signatures are left to the client that verifies the chain.

use quire_base::tls::system_roots;
use quire_protocol::pem;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Certificates in any order. Unparsable ones are skipped.
#[derive(Debug, Clone, Default)]
pub(crate) struct Bundle(Vec<ParsedCert>);

#[derive(Debug, Clone)]
struct ParsedCert {
    der: Vec<u8>,
    public_key: Vec<u8>,
    subject: DistinguishedName,
    issuer: DistinguishedName,
}

#[derive(Debug, Clone)]
struct DistinguishedName {
    text: String,
    key_id: Option<Vec<u8>>,
}

impl Bundle {
    pub(crate) fn from_pem(pem: &str) -> Bundle {
        Bundle::from_der(&CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect::<Vec<_>>())
    }

    pub(crate) fn from_der(certificates: &[CertificateDer<'_>]) -> Bundle {
        Bundle(certificates.iter().filter_map(|der| ParsedCert::read(der)).collect())
    }

    /// Loads the system's trusted root certificates, blocking on file I/O.
    pub(crate) fn of_system() -> Bundle {
        Bundle::from_der(&system_roots())
    }

    /// Returns the missing issuer, if this chain leads to no root in `trusted`. The leaf must be first.
    pub(crate) fn missing_root(&self, trusted: &Bundle) -> Option<String> {
        self.follow_to_root(self.0.first()?, trusted).err()
    }

    /// Returns a missing issuer if any of these trusted certificates leads to no root in the bundle.
    pub(crate) fn any_missing_root(&self) -> Option<String> {
        self.0.iter().find_map(|entry| self.follow_to_root(entry, self).err())
    }

    /// Returns, as PEM, the roots in `store` that complete the chains of these trusted certificates.
    pub(crate) fn roots_in(&self, store: &Bundle) -> String {
        let open = self.0.iter().filter(|entry| self.follow_to_root(entry, self).is_err());
        let mut roots: Vec<_> =
            open.filter_map(|entry| self.follow_to_root(entry, store).ok()).map(ParsedCert::pem).collect();
        roots.sort();
        roots.dedup();
        roots.concat()
    }

    /// Returns the roots that have issued none of the other certificates. The leaf must be first.
    pub(crate) fn unused_roots(&self) -> Bundle {
        let has_issued = |root: &ParsedCert| {
            self.0
                .iter()
                .any(|it| it.der != root.der && !it.is_self_signed() && root.subject.matches(&it.issuer))
        };
        Bundle(self.0.iter().skip(1).filter(|it| it.is_self_signed() && !has_issued(it)).cloned().collect())
    }

    pub(crate) fn contains(&self, certificate: &[u8]) -> bool {
        self.0.iter().any(|it| it.der == certificate)
    }

    /// Whether one of `trusted` has issued a certificate of this chain.
    pub(crate) fn has_issuer_in(&self, trusted: &Bundle) -> bool {
        self.0.iter().any(|it| trusted.0.iter().any(|issuer| issuer.subject.matches(&it.issuer)))
    }

    pub(crate) fn to_pem(&self) -> String {
        self.0.iter().map(ParsedCert::pem).collect()
    }

    /// Looks for a root in `trusted` at each issuer, because a chain may continue with a cross-signed copy.
    fn follow_to_root<'a>(
        &'a self,
        mut entry: &'a ParsedCert,
        trusted: &'a Bundle,
    ) -> Result<&'a ParsedCert, String> {
        let all = || self.0.iter().chain(&trusted.0);
        // Bounded, because authorities may sign each other.
        for _ in all() {
            let is_root = |it: &&ParsedCert| {
                let is_copy = it.public_key == entry.public_key && it.subject.matches(&entry.subject);
                it.is_self_signed() && (is_copy || it.subject.matches(&entry.issuer))
            };
            if let Some(root) = trusted.0.iter().find(is_root) {
                return Ok(root);
            }
            match all().find(|it| !it.is_self_signed() && it.subject.matches(&entry.issuer)) {
                Some(issuer) => entry = issuer,
                None => break,
            }
        }
        Err(entry.issuer.text.replace(char::is_control, "?"))
    }
}

impl ParsedCert {
    fn read(der: &[u8]) -> Option<ParsedCert> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let mut subject = DistinguishedName { text: parsed.subject().to_string(), key_id: None };
        let mut issuer = DistinguishedName { text: parsed.issuer().to_string(), key_id: None };
        for extension in parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => subject.key_id = Some(id.0.to_vec()),
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    issuer.key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                _ => {}
            }
        }
        Some(ParsedCert { der: der.to_vec(), public_key: parsed.public_key().raw.to_vec(), subject, issuer })
    }

    fn is_self_signed(&self) -> bool {
        self.subject.matches(&self.issuer)
    }

    fn pem(&self) -> String {
        pem::encode("CERTIFICATE", &self.der)
    }
}

impl DistinguishedName {
    fn matches(&self, other: &DistinguishedName) -> bool {
        let key_ids = self.key_id.as_ref().zip(other.key_id.as_ref());
        self.text == other.text && key_ids.is_none_or(|(one, other)| one == other)
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

    use super::*;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    fn certify(name: &str, key: KeyPair, issuer: Option<&Authority>) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        (params.is_ca, params.use_authority_key_identifier_extension) =
            (IsCa::Ca(BasicConstraints::Unconstrained), true);
        match issuer {
            Some(issuer) => CertifiedIssuer::signed_by(params, key, issuer).expect("it can be signed"),
            None => CertifiedIssuer::self_signed(params, key).expect("it can be signed"),
        }
    }

    fn new(name: &str, issuer: Option<&Authority>) -> Authority {
        certify(name, KeyPair::generate().expect("a key"), issuer)
    }

    fn bundle(certificates: &[&Authority]) -> Bundle {
        Bundle::from_pem(&certificates.iter().map(|it| it.pem()).collect::<String>())
    }

    #[test]
    fn a_chain_is_complete_only_with_a_trusted_self_signed_root() {
        let (root, namesake) = (new("root", None), new("root", None));
        let middle = new("middle", Some(&root));
        let leaf = new("leaf", Some(&middle));
        let missing =
            |shown: &[&Authority], trusted: &[&Authority]| bundle(shown).missing_root(&bundle(trusted));
        assert_eq!(missing(&[&leaf, &middle], &[&root]), None);
        assert_eq!(missing(&[&leaf], &[&root, &middle]), None);
        assert_eq!(missing(&[&leaf, &root, &middle], &[&root]), None, "in any order");
        assert_eq!(missing(&[&root], &[&root]), None);
        assert_eq!(missing(&[&leaf], &[&root]).as_deref(), Some("CN=middle"));
        for trusted in [&[&middle][..], &[&middle, &namesake]] {
            assert_eq!(missing(&[&leaf, &middle], trusted).as_deref(), Some("CN=root"));
            assert_eq!(missing(&[&leaf, &middle, &root], trusted).as_deref(), Some("CN=root"));
            assert_eq!(bundle(trusted).any_missing_root().as_deref(), Some("CN=root"));
        }
    }

    #[test]
    fn a_store_supplies_the_root_also_of_a_cross_signed_chain() {
        let key = KeyPair::generate().expect("a key");
        let same_key = KeyPair::from_pem(&key.serialize_pem()).expect("just written");
        let root = certify("root", key, None);
        let retired = new("retired", None);
        let unrelated = new("other", None);
        let crossed = certify("root", same_key, Some(&retired));
        let middle = new("middle", Some(&root));
        let store = bundle(&[&unrelated, &root]);
        assert_eq!(bundle(&[&middle, &crossed]).roots_in(&store), root.pem());
        assert_eq!(bundle(&[&middle, &crossed, &root]).any_missing_root(), None);
        assert_eq!(bundle(&[&middle, &root]).roots_in(&store), "");
        assert_eq!(bundle(&[&middle]).roots_in(&bundle(&[&unrelated])), "");
    }
}
