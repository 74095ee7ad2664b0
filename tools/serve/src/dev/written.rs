//! Writes the profile of `quire dev`. For an ephemeral broker, restores the earlier profile and default at the end.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quire_client::Profile;
use quire_command::failure::Failure;
use quire_command::{choice, output};

use super::cluster::Cluster;
use super::profile;

/// The profile that `quire dev` wrote. For an ephemeral broker, dropping it undoes the changes.
pub(super) struct WrittenProfile {
    /// The value for `--profile`: a name or a file.
    pub(super) name: String,
    pub(super) path: PathBuf,
    pub(super) is_default: bool,
    before: Option<PreviousProfile>,
}

/// The state that an ephemeral broker restores.
struct PreviousProfile {
    contents: Option<Vec<u8>>,
    default: Option<String>,
    /// The ephemeral broker's address. A profile without it was replaced meanwhile, and is kept.
    address: String,
}

impl WrittenProfile {
    /// Writes the profile that `given` names, or one with a free name.
    pub(super) async fn write(
        given: Option<&str>,
        cluster: &Cluster,
        is_ephemeral: bool,
    ) -> Result<WrittenProfile, Failure> {
        let ours = &cluster.native_addresses();
        let file = given.filter(|given| choice::is_profile_file(given));
        let (name, path, is_default) = match file {
            Some(file) => (file.to_owned(), profile::profile_file(file, ours).await?, false),
            None => {
                let name = profile::profile_name(given, ours).await?;
                let (path, is_default) =
                    (Profile::path(&name)?, profile::becomes_default(&name, ours).await?);
                (name, path, is_default)
            }
        };
        let before = is_ephemeral.then(|| PreviousProfile::read(&path, ours[0].to_string())).transpose()?;
        let saved = choice::with_stored_transport(cluster.profile(), &path);
        saved.save(&path)?;
        if file.is_some() {
            let marked = format!("{}{}", profile::FILE_HEADER, saved.to_toml());
            replace_file(&path, marked.as_bytes()).map_err(|error| Failure::file(&path, &error))?;
        }
        let written = WrittenProfile { name, path, is_default, before };
        if is_default {
            Profile::make_default(&written.name)?;
        }
        Ok(written)
    }

    /// Whether commands use the profile without `--profile`.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_default || choice::profile_from_env().is_some_and(|name| name == self.name)
    }

    /// Returns a value for `--profile` that does not depend on the working directory.
    pub(super) fn name_in_any_directory(&self) -> String {
        choice::name_in_any_directory(&self.name)
    }

    pub(super) fn usage_hint(&self) -> String {
        match self.is_in_use() {
            true => "used by default".to_owned(),
            false => format!("use it with --profile {}; the default stays what it is", self.name),
        }
    }

    fn restore(&self, before: &PreviousProfile) -> Result<(), Failure> {
        let is_ours = |address: &str| address.trim().trim_start_matches("quire://") == before.address;
        if Profile::load_file(&self.path).is_ok_and(|now| !now.address().split(',').any(is_ours)) {
            return Ok(());
        }
        // A default that the user has chosen meanwhile is kept.
        if Profile::default_name().is_ok_and(|default| default == self.name) {
            match &before.default {
                Some(default) => Profile::make_default(default)?,
                None => Profile::remove(&self.name)?,
            }
        }
        let restored = match &before.contents {
            Some(contents) => replace_file(&self.path, contents),
            None if self.path.exists() => fs::remove_file(&self.path),
            None => Ok(()),
        };
        restored.map_err(|error| Failure::file(&self.path, &error))
    }
}

impl Drop for WrittenProfile {
    fn drop(&mut self) {
        if let Some(Err(failure)) = self.before.as_ref().map(|before| self.restore(before)) {
            output::print_failure(&failure.context("the profiles were not restored"));
        }
    }
}

impl PreviousProfile {
    fn read(path: &Path, address: String) -> Result<PreviousProfile, Failure> {
        let contents = match fs::read(path) {
            Ok(contents) => Some(contents),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(Failure::file(path, &error)),
        };
        Ok(PreviousProfile { contents, default: Profile::default_name().ok(), address })
    }
}

/// Replaces the file atomically. Only its owner can read the new one.
fn replace_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    file.write_all(contents)?;
    file.as_file().sync_all()?;
    file.persist(path).map(drop).map_err(|failed| failed.error)
}
