//! A profile that gets a new certificate, or a further authority, from its cluster.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use quire_protocol::rpc::control::Certificate;
use quire_protocol::{AUTHORITY_NAME, command, pem};

use super::{Origin, Profile};

/// Wrapped so that `Profile` stays unwind-safe.
pub(super) type RenewalCallback = Arc<AssertUnwindSafe<Box<dyn Fn(&Profile) + Send + Sync>>>;

impl Profile {
    /// Calls `keep` with the new profile after each certificate renewal, and when the brokers announce another authority.
    /// It runs on a thread that may block. Use it
    /// to store a profile that has no file; a profile loaded from a file rewrites that file.
    #[must_use]
    pub fn on_renewal(mut self, keep: impl Fn(&Profile) + Send + Sync + 'static) -> Profile {
        self.origin.on_renewal = Some(Arc::new(AssertUnwindSafe(Box::new(keep))));
        self
    }

    /// Trusts these authorities (PEM) in place of those that a cluster made. Other authorities, such as a company's, stay trusted.
    #[must_use]
    pub fn cluster_authority_pem(self, authority: &str) -> Profile {
        let given = pem::parse_certificates(authority).unwrap_or_default();
        let is_of_cluster =
            |der: &[u8]| der.windows(AUTHORITY_NAME.len()).any(|part| part == AUTHORITY_NAME.as_bytes());
        let kept = self
            .authority()
            .unwrap_or_default()
            .into_iter()
            .filter(|der| !is_of_cluster(der) && !given.contains(der));
        let kept: String = kept.map(|der| pem::encode("CERTIFICATE", &der)).collect();
        self.authority_pem(format!("{}\n{kept}", authority.trim_end()))
    }

    /// With a new certificate for the same key.
    pub(crate) fn with_certificate(self, signed: &Certificate) -> Profile {
        // The authority comes from the cluster, so it is no override by the program.
        let overrides = self.origin.overrides;
        let mut renewed = self.cluster_authority_pem(&signed.authority_pem);
        renewed.origin.overrides = overrides;
        renewed.certificate.clone_from(&signed.certificate_pem);
        renewed
    }

    /// Whether the profile trusts all of these authorities (PEM).
    pub(crate) fn trusts(&self, authorities: &str) -> bool {
        self.find_untrusted(authorities).is_empty()
    }

    /// With these authorities (PEM) beside its own.
    pub(crate) fn with_further_authorities(mut self, authorities: &str) -> Profile {
        self.authority = format!("{}\n{}", self.authority.trim_end(), self.find_untrusted(authorities));
        self
    }

    fn find_untrusted(&self, authorities: &str) -> String {
        let trusted = self.authority().unwrap_or_default();
        let given = pem::parse_certificates(authorities).unwrap_or_default();
        given.iter().filter(|der| !trusted.contains(der)).map(|der| pem::encode("CERTIFICATE", der)).collect()
    }

    /// For the same cluster, with another user's certificate and key (PKCS #8). The transport is left out, because that user may
    /// have another network.
    pub(crate) fn with_user_identity(self, signed: &Certificate, key: &[u8]) -> Profile {
        let key = pem::encode("PRIVATE KEY", key);
        Profile {
            key,
            login: None,
            transport: None,
            origin: Origin::default(),
            ..self.with_certificate(signed)
        }
    }

    /// Stores a renewed profile where it was loaded from, blocking on file I/O.
    pub(crate) fn store_renewal(&self, signed: &Certificate) {
        match self.store(|stored| stored.with_certificate(signed)) {
            Ok(()) => tracing::info!("the certificate was renewed"),
            Err(why) => tracing::warn!(
                why,
                "the certificate was renewed for this process only; replace the profile with one from '{}'",
                command!("user renew")
            ),
        }
    }

    /// Like [`Profile::store_renewal`], for further authorities.
    pub(crate) fn store_further_authorities(&self, authorities: &str) {
        match self.store(|stored| stored.with_further_authorities(authorities)) {
            Ok(()) => tracing::info!("the profile now also trusts the brokers' next authority"),
            Err(why) => tracing::warn!(
                why,
                "only this process trusts the brokers' next authority; replace the profile with one from '{}'",
                command!("user renew")
            ),
        }
    }

    /// Makes a change in the profile's file, and passes this profile to the callback. The error says why neither has stored it.
    fn store(&self, change: impl FnOnce(Profile) -> Profile) -> Result<(), String> {
        let rewritten = match self.file() {
            Some(path) => self
                .rewrite(path, change)
                .map_err(|error| format!("{} cannot be rewritten: {error}", path.display())),
            None => Err("the profile has no file and no on_renewal callback".to_owned()),
        };
        let Some(keep) = &self.origin.on_renewal else { return rewritten };
        (keep.0)(self);
        Ok(())
    }

    /// Starts from the file, whose address may differ from the one in use. Links, owner and mode stay.
    fn rewrite(&self, path: &Path, change: impl FnOnce(Profile) -> Profile) -> io::Result<()> {
        let path = fs::canonicalize(path)?;
        let before = fs::metadata(&path)?;
        if !before.is_file() {
            return Err(io::Error::other("it is not a regular file"));
        }
        let stored = Profile::load_file(&path).map_err(io::Error::other)?;
        if stored.key != self.key {
            return Err(io::Error::other("it has another key by now"));
        }
        super::replace_file_with(&path, &change(stored).to_toml(), |file| {
            #[cfg(unix)]
            {
                use std::os::unix::fs::{MetadataExt, fchown};
                fchown(file, Some(before.uid()), Some(before.gid()))?;
            }
            file.set_permissions(before.permissions())
        })
    }
}
