//! The advice of errors at the start.

use std::io;

use quire_storage::small_file::LoadError;

use crate::raft::{FileError, RaftOpenError};

/// The directory can have the only copy of the records.
#[test]
fn only_detected_damage_advises_giving_up_the_directory() {
    let advises = |source| {
        RaftOpenError::File(FileError { path: "vote".into(), source }).to_string().contains("directory aside")
    };
    assert!(advises(LoadError::Missing) && advises(LoadError::Damaged("checksum")));
    assert!(!advises(LoadError::Io(io::ErrorKind::PermissionDenied.into())));
    assert!(!advises(LoadError::Version { found: 2, known: 1 }));
}
