//! Where a new profile is written. A file is checked before the cluster is changed, and written only after that has succeeded.

use std::path::Path;

use quire_client::Profile;
use quire_command::failure::Failure;
use quire_command::{choice, output};

use crate::secret::make_stdout_private;

/// A file, or standard output.
pub(super) struct Destination<'a>(Option<&'a Path>);

impl<'a> Destination<'a> {
    /// Accepts a file that is missing or empty.
    pub(super) fn new(out: Option<&'a Path>) -> Result<Destination<'a>, Failure> {
        Destination::checked(out, |_| false)
    }

    /// Also accepts a file that holds a profile.
    pub(super) fn allowing_overwrite(out: Option<&'a Path>) -> Result<Destination<'a>, Failure> {
        Destination::checked(out, |file| Profile::load_file(file).is_ok())
    }

    fn checked(out: Option<&'a Path>, may_replace: fn(&Path) -> bool) -> Result<Destination<'a>, Failure> {
        let Some(file) = out.filter(|file| *file != Path::new("-")) else { return Ok(Destination(None)) };
        // A link, such as /dev/stdout, would be replaced and not followed.
        if file
            .symlink_metadata()
            .is_ok_and(|about| !about.is_file() || about.len() > 0 && !may_replace(file))
        {
            return Err(Failure::failed(format!("{} exists already; nothing was changed", file.display()))
                .hint("choose another file with --out"));
        }
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        tempfile::tempfile_in(folder).map_err(|error| Failure::folder(folder, &error))?;
        Ok(Destination(Some(file)))
    }

    pub(super) fn write(&self, profile: &Profile) -> Result<(), Failure> {
        let Some(file) = self.0 else {
            make_stdout_private();
            return output::print(&profile.to_toml());
        };
        choice::with_stored_transport(profile.clone(), file).save(file)?;
        output::note(&format!("wrote {}", file.display()));
        Ok(())
    }
}
