//! Lets the command line add the flags of its cluster to the commands that brokers and this client advise.
//!
//! The client's errors and reports have plain strings, so the flags are added where a sentence becomes a string.

use std::sync::OnceLock;

use quire_protocol::ErrorCode;
use quire_protocol::advice::{Advice, Command, Sentence};

/// The user who runs the commands of a sentence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// This client's user, except for the commands that grant it something.
    User,
    /// An administrator, because this client's user was refused.
    OtherAdministrator,
    /// This client's user, who is an administrator.
    Administrator,
}

static FLAGS_OF: OnceLock<fn(&Command, Audience) -> String> = OnceLock::new();

/// Sets the function that returns the flags for a command, for the whole process. Without one, sentences stay as they were written.
pub fn set_flags(flags_of: fn(&Command, Audience) -> String) {
    FLAGS_OF.get_or_init(|| flags_of);
}

/// Returns the text of a sentence, with the flags in its commands.
pub fn render(sentence: Sentence, audience: Audience) -> String {
    match FLAGS_OF.get() {
        Some(flags_of) => sentence.for_cluster(|command| flags_of(command, audience)),
        None => sentence.into(),
    }
}

/// Renders a sentence of a response.
pub(crate) fn received(text: String, advice: Option<&Advice>) -> String {
    render(Sentence::decode(text, advice), Audience::User)
}

/// Like [`received`], for a list.
pub(crate) fn all_received(texts: Vec<String>, advice: Option<&Advice>) -> Vec<String> {
    texts.into_iter().map(|text| received(text, advice)).collect()
}

/// Renders the message of a broker's error.
pub(crate) fn of_error(code: ErrorCode, message: String, advice: Option<&Advice>) -> String {
    let audience =
        if code == ErrorCode::NotAuthorized { Audience::OtherAdministrator } else { Audience::User };
    render(Sentence::decode(message, advice), audience)
}

/// Renders the general advice for an error code.
pub(crate) fn of_code(code: ErrorCode) -> String {
    render(code.advice_sentence(), Audience::User)
}
