//! Protects credentials that a command prints.

use quire_command::output;
use rustix::fs::{FileType, Mode, fchmod, fstat};

/// If the shell has redirected standard output to a file, makes that file private to its owner. Call it before printing a secret.
pub(crate) fn make_stdout_private() {
    let stdout = std::io::stdout();
    let is_file =
        fstat(&stdout).is_ok_and(|about| FileType::from_raw_mode(about.st_mode) == FileType::RegularFile);
    if is_file && fchmod(&stdout, Mode::RUSR | Mode::WUSR).is_err() {
        output::note("the output holds a secret: see that only its owner can read the file");
    }
}
