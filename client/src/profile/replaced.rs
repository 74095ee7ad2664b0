//! A profile whose file is replaced while a client uses it.

use std::path::{Path, PathBuf};

use super::Profile;
use crate::error::ProfileError;

/// A profile's file, as it was last read.
pub(super) struct FileSnapshot {
    /// Absolute, because the program may change its directory. Links are not resolved: a mounted secret changes through one.
    path: PathBuf,
    content: Profile,
}

/// The fields that the program has set. A replaced file does not change them.
#[derive(Clone, Copy, Default)]
pub(super) struct Overrides {
    pub address: bool,
    pub server_name: bool,
    pub transport: bool,
    pub authority: bool,
    pub identity: bool,
}

impl FileSnapshot {
    pub(super) fn new(path: &Path, content: Profile) -> FileSnapshot {
        FileSnapshot { path: std::path::absolute(path).unwrap_or_else(|_| path.into()), content }
    }
}

impl Profile {
    /// Reads the file again, blocking on I/O. Returns `None` if it has not changed, so a renewal that could not be stored stays in use.
    pub(crate) fn reload(&self) -> Result<Option<Profile>, ProfileError> {
        // A pipe cannot be read twice.
        let Some(snapshot) = self.origin.snapshot.as_ref().filter(|snapshot| snapshot.path.is_file()) else {
            return Ok(None);
        };
        let mut new = Profile::load_file(&snapshot.path)?;
        if new == snapshot.content {
            return Ok(None);
        }

        let overrides = self.origin.overrides;
        if overrides.address {
            new = new.at(&self.address);
        }
        if overrides.server_name {
            new.server_name.clone_from(&self.server_name);
        }
        if overrides.transport {
            new = new.transport(self.transport);
        }
        if overrides.authority {
            new = new.authority_pem(&self.authority);
        }
        if overrides.identity {
            new = Profile { login: self.login.clone(), ..new.identity_pem(&self.certificate, &self.key) };
        }
        new.origin.overrides = overrides;
        new.origin.on_renewal.clone_from(&self.origin.on_renewal);

        // A file that is half written must not make the client anonymous.
        if self.has_identity() && !new.has_identity() {
            return Err(new.field_error("certificate", "is missing"));
        }
        Ok(Some(new))
    }
}

#[cfg(test)]
mod tests {
    use quire_protocol::rpc::control::Certificate;

    use super::*;

    #[test]
    fn a_new_file_replaces_all_but_the_programs_own_fields() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("profile.toml");
        let named = |name: &str| Profile::new(name).authority_pem(name).identity_pem(name, name);
        named("old").save(&path)?;
        let loaded = Profile::load_file(&path)?;
        let renewed = loaded
            .clone()
            .with_certificate(&Certificate { certificate_pem: "renewed".into(), ..Default::default() });
        assert_eq!(renewed.reload()?, None);

        named("new").save(&path)?;
        assert_eq!(renewed.reload()?, Some(named("new")));
        let customize =
            |profile: Profile| profile.at("tunnel").server_name("broker").password("user", "secret");
        assert_eq!(customize(loaded.clone()).reload()?, Some(customize(named("new"))));

        Profile::new("half").authority_pem("half").save(&path)?;
        assert!(loaded.reload().is_err());
        Ok(())
    }
}
