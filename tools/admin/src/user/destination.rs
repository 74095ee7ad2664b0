//! Where a new profile is written. A file is checked before the cluster is changed, and written only after that has succeeded.

use std::path::Path;

use quire_client::Profile;
use quire_command::failure::Failure;
use quire_command::{choice, output};
use rustix::fs::{FileType, Mode, fchmod, fstat};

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
        let Some(file) = self.0 else { return print(profile) };
        choice::with_stored_transport(profile.clone(), file).save(file)?;
        output::note(&format!("wrote {}", file.display()));
        Ok(())
    }
}

/// If the shell has redirected standard output to a file, makes that file private first.
fn print(profile: &Profile) -> Result<(), Failure> {
    let stdout = std::io::stdout();
    let is_file =
        fstat(&stdout).is_ok_and(|about| FileType::from_raw_mode(about.st_mode) == FileType::RegularFile);
    if is_file && fchmod(&stdout, Mode::RUSR | Mode::WUSR).is_err() {
        output::note("the profile holds a key: see that only its owner can read the file");
    }
    output::print(&profile.to_toml())
}
