//! A failed command's exit code, error message and hints.
//!
//! ```text
//! error: no topic "fligths" (UNKNOWN_TOPIC, not retriable)
//!   did you mean "flights"?   or: quire topic create fligths
//! ```

use std::fmt;
use std::io;
use std::process::ExitCode;

use quire_storage::inspect::InspectError;

/// The exit code of the process. The numbers are stable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// An operation failed, or a check found a problem.
    Failed = 1,
    /// The command line or the configuration is invalid.
    Usage = 2,
    /// No broker could be reached.
    Unreachable = 3,
    /// Authentication or authorization failed.
    Refused = 4,
    /// The broker's metadata log failed, and the broker must be restarted.
    Restart = 5,
    /// The condition of an append does not hold.
    Conflict = 6,
    /// The key has no record.
    NoRecord = 7,
    /// Ctrl-C.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

/// Why a command ended early.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// An error to print, with its exit code.
    Error {
        /// The process's exit code.
        exit: Exit,
        /// One sentence: what was wrong, and where.
        what: String,
        /// What to do next, one line each.
        hints: Vec<String>,
    },
    /// The reader of stdout exited (`| head`). The command ends silently and successfully.
    OutputClosed,
}

impl Failure {
    /// Creates a failure with exit code 1.
    pub fn failed(what: impl Into<String>) -> Failure {
        Failure::Error { exit: Exit::Failed, what: what.into(), hints: Vec::new() }
    }

    /// Creates a usage error, with exit code 2.
    pub fn usage(what: impl Into<String>) -> Failure {
        Failure::Error { exit: Exit::Usage, what: what.into(), hints: Vec::new() }
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        if let Failure::Error { hints, .. } = &mut self {
            hints.push(hint.into());
        }
        self
    }

    /// Replaces all hints with `hint`.
    pub fn replace_hints(mut self, hint: impl Into<String>) -> Failure {
        if let Failure::Error { hints, .. } = &mut self {
            *hints = vec![hint.into()];
        }
        self
    }

    /// Prefixes the message with `context`.
    pub fn context(mut self, context: &str) -> Failure {
        if let Failure::Error { what, .. } = &mut self {
            *what = format!("{context}: {what}");
        }
        self
    }

    /// Describes a failed read or write of the file `path`.
    pub fn file(path: &std::path::Path, error: &io::Error) -> Failure {
        let failure = Failure::failed(format!("{}: {}", path.display(), describe_io(error)));
        match error.kind() {
            io::ErrorKind::NotFound => failure.hint("check the path"),
            io::ErrorKind::PermissionDenied => failure.hint("run as a user who may read it"),
            _ => failure,
        }
    }

    /// Describes a failure to create or write to the folder `path`.
    pub fn folder(path: &std::path::Path, error: &io::Error) -> Failure {
        let what = match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                "is a file, not a folder".to_owned()
            }
            _ => describe_io(error),
        };
        let failure = Failure::failed(format!("{}: {what}", path.display()));
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                failure.hint("run as a user who may write there, or choose another folder")
            }
            _ => failure,
        }
    }

    /// Returns the exit code.
    pub fn exit(&self) -> Exit {
        match self {
            Failure::Error { exit, .. } => *exit,
            Failure::OutputClosed => Exit::Done,
        }
    }
}

/// Formats an I/O error without the "(os error 2)" suffix.
pub fn describe_io(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error") {
        Some(at) => text[..at].to_lowercase(),
        None => text,
    }
}

/// Treats the error as a failed write to stdout.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::OutputClosed,
            _ => Failure::failed(format!("standard output: {}", describe_io(&error))),
        }
    }
}

impl From<InspectError> for Failure {
    fn from(error: InspectError) -> Failure {
        match error {
            InspectError::Io { path, source } => Failure::file(&path, &source),
            InspectError::NoLog(path) => Failure::failed(format!(
                "{} holds no log: it has no manifest and no segments",
                path.display()
            ))
            .hint("give a broker's data directory, or the directory of one partition in it"),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Failure::Error { what, hints, .. } = self else { return Ok(()) };
        write!(f, "error: {what}")?;
        hints.iter().try_for_each(|hint| write!(f, "\n  {hint}"))
    }
}

impl std::error::Error for Failure {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_output_is_silent_and_no_failure() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure, Failure::OutputClosed);
        assert_eq!(failure.exit(), Exit::Done);
        assert_eq!(failure.to_string(), "");
    }

    #[test]
    fn message_precedes_hints() {
        let failure = Failure::usage("too odd").hint("be even").hint("or leave it").context("--number");
        assert_eq!(failure.to_string(), "error: --number: too odd\n  be even\n  or leave it");
        assert_eq!(failure.exit(), Exit::Usage);
    }

    #[test]
    fn file_error_omits_os_error_number() {
        let error = io::Error::from_raw_os_error(2);
        let failure = Failure::file(std::path::Path::new("/nowhere"), &error);
        assert_eq!(failure.to_string(), "error: /nowhere: no such file or directory\n  check the path");
    }
}
