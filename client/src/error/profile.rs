//! Why there is no usable profile.

use std::path::PathBuf;

use quire_protocol::{command, sentence};

use crate::advice::{self, Audience};

/// Why there is no usable profile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProfileError {
    /// No profile was named and none is the default.
    #[error("no profile is set up on this machine (looked for {})", .looked_for.display())]
    NoDefault {
        /// The file that would name the default profile.
        looked_for: PathBuf,
    },
    /// No profile of this name.
    #[error("there is no profile \"{name}\" ({})", .path.display())]
    Missing {
        /// The name of the requested profile.
        name: String,
        /// The expected path.
        path: PathBuf,
    },
    /// The name is not a valid file name.
    #[error("\"{0}\" cannot be a profile's name: use letters, digits, '-' and '_'")]
    Name(String),
    /// The file could not be read or written.
    #[error("profile {}: {why}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The system's error.
        why: String,
    },
    /// The file, or what was given in its place, does not hold a profile.
    #[error("profile{}: {why}", .path.as_ref().map(|p| format!(" {}", p.display())).unwrap_or_default())]
    Invalid {
        /// The file, if there is one.
        path: Option<PathBuf>,
        /// What is wrong.
        why: String,
    },
    /// The system names no configuration folder for this user.
    #[error("this user has no configuration folder (HOME is not set)")]
    NoConfigFolder,
}

impl ProfileError {
    /// Why a file without any text is not a profile.
    pub(crate) const EMPTY: &str = "the file is empty";

    /// Returns advice on what to do.
    pub fn advice(&self) -> String {
        match self {
            ProfileError::NoDefault { .. } => {
                "Start a broker with 'quire dev', which writes a profile, or name one with --profile or QUIRE_PROFILE.".into()
            }
            ProfileError::Missing { .. } => {
                "Check the name, or run 'quire dev', which writes the profile \"dev\".".into()
            }
            ProfileError::Name(_) => "Choose another name.".into(),
            ProfileError::File { .. } => "Check the path and the file.".into(),
            ProfileError::Invalid { why, .. } if why == ProfileError::EMPTY => {
                // The empty profile cannot renew itself.
                let renew = command!("user renew NAME --out FILE");
                let sentence = sentence!("A shell's '>' empties a file even if the command fails. Write a new one: '{renew}'.");
                advice::render(sentence, Audience::OtherAdministrator)
            }
            ProfileError::Invalid { .. } => {
                format!("Correct it, or write a new one on a broker's machine: '{}'.", command!("cluster profile --data DIR"))
            }
            ProfileError::NoConfigFolder => "Set HOME or XDG_CONFIG_HOME.".into(),
        }
    }
}
