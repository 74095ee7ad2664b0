//! Asks a broker whom a change would cut off or let in, and prints its answer.

use quire_client::access::{AccessChanges, AccessPreview};
use quire_client::{Client, ErrorCode};

use crate::output::{self, one_line};

/// Returns the changes for records that get the name `to`.
pub fn copy_of(from: &str, to: &str) -> AccessChanges {
    let mut changes = AccessChanges::default();
    changes.copies.push((from.to_owned(), to.to_owned()));
    changes
}

/// Prints the effects of the changes on standard error. A failed preview is a warning and not an error, because a revocation must
/// always be possible.
pub async fn print(client: &Client, changes: AccessChanges, is_dry_run: bool) -> AccessPreview {
    let show = |label, sentence: &str| output::note(&format!("{label}: {}", one_line(sentence)));
    match client.admin().preview_access(changes).await {
        Ok(preview) => {
            preview.warnings.iter().for_each(|warning| show("warning", warning));
            preview.notes.iter().for_each(|note| show("note", note));
            preview
        }
        // The change itself reports a missing permission.
        Err(error) if error.code() == Some(ErrorCode::NotAuthorized) => {
            if is_dry_run {
                show("note", &format!("the effect on clients was not checked: {error}"));
            }
            AccessPreview::default()
        }
        Err(error) => {
            let warning = format!("the effect on clients was not checked: {error}");
            show("warning", &warning);
            let mut preview = AccessPreview::default();
            preview.warnings.push(warning);
            preview
        }
    }
}
