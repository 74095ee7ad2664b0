//! Explains a data directory whose files belong to several users, as after one start of a service's broker as root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quire_command::failure::Failure;
use quire_command::output::{self, shell_quote};
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// Warns root that the files which the broker writes will lock the directory's owner out.
pub(crate) fn warn_if_root_in_foreign_directory(data: &Path) {
    let owner = fs::metadata(data).map_or(0, |directory| directory.uid());
    if geteuid().is_root() && owner != 0 {
        output::note(&format!(
            "warning: {} belongs to {}, who cannot use the files that this broker writes as root; before that user starts it again: {}",
            data.display(),
            user_name(owner),
            chown_command(owner, data)
        ));
    }
}

/// Replaces the hints of a failed start if the directory has a file of another user, which this process may not use.
pub(crate) fn explain_failed_start(failure: Failure, data: &Path) -> Failure {
    let user = geteuid().as_raw();
    // In another user's directory, the broker was more likely started by the wrong user.
    let is_own = fs::metadata(data).is_ok_and(|directory| directory.uid() == user);
    if !is_own {
        return failure;
    }
    match find_foreign_file(data, user) {
        None => failure,
        Some((file, owner)) => failure
            .replace_hints(format!(
                "{} belongs to {}, and the broker runs as {}",
                file.display(),
                user_name(owner),
                user_name(user)
            ))
            .hint(format!("to give the files back, as root: {}", chown_command(user, data))),
    }
}

/// Returns the file and its owner.
fn find_foreign_file(directory: &Path, user: u32) -> Option<(PathBuf, u32)> {
    // A file system's own folder always belongs to root.
    let entries = fs::read_dir(directory).ok()?.flatten().filter(|entry| entry.file_name() != "lost+found");
    for entry in entries {
        let Ok(metadata) = entry.metadata() else { continue };
        let path = entry.path();
        if metadata.uid() != user && access(&path, Access::READ_OK | Access::WRITE_OK).is_err() {
            return Some((path, metadata.uid()));
        }
        if metadata.is_dir()
            && let Some(found) = find_foreign_file(&path, user)
        {
            return Some(found);
        }
    }
    None
}

fn chown_command(user: u32, data: &Path) -> String {
    let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
    format!("chown -R {} {}", shell_quote(&user_name(user)), shell_quote(&data.to_string_lossy()))
}

/// Returns the number of a user that the machine's own list lacks, because `chown` takes that too.
fn user_name(uid: u32) -> String {
    let (number, users) = (uid.to_string(), fs::read_to_string("/etc/passwd").unwrap_or_default());
    let entry = users.lines().find(|line| line.split(':').nth(2) == Some(&number));
    entry.and_then(|line| line.split(':').next()).map_or(number, str::to_owned)
}
