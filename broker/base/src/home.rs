//! Expands `~` in paths.

use std::path::{Path, PathBuf};

/// Replaces a leading `~` with the home directory, which no shell does in a file, a variable or `--data=~/x`.
/// A path that exists as written is unchanged.
pub fn from_home(path: PathBuf) -> PathBuf {
    let home = std::env::home_dir().filter(|home| home.is_absolute());
    expand_tilde_with(&path, home.as_deref()).filter(|_| !path.exists()).unwrap_or(path)
}

fn expand_tilde_with(path: &Path, home: Option<&Path>) -> Option<PathBuf> {
    let below = path.strip_prefix("~").ok()?;
    Some(home?.join(below))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tilde_is_the_home_folder_only_before_a_path() {
        let home = Some(Path::new("/h/ann"));
        let below = |path: &str| expand_tilde_with(Path::new(path), home);
        assert_eq!(below("~/quire"), Some("/h/ann/quire".into()));
        assert_eq!(below("~"), Some("/h/ann/".into()));
        for path in ["/data/~", "~bob/quire", "quire", "./~/quire", ""] {
            assert_eq!(below(path), None, "{path}");
        }
        assert_eq!(expand_tilde_with(Path::new("~/quire"), None), None);
    }

    #[test]
    fn a_path_that_exists_as_it_is_written_stays() {
        let dir = tempfile::tempdir().expect("a temporary folder");
        assert_eq!(from_home(dir.path().to_owned()), dir.path());
    }
}
