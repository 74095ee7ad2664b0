//! Lets shared advice name a flag on the command line, and a field in the console's forms.

/// Where a user has made a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Interface {
    /// A subcommand with its flags.
    #[default]
    CommandLine,
    /// A form of the console.
    Console,
}

/// The label of the console's checkbox for `--live`.
pub const LIVE_LABEL: &str = "While its members run";
/// The label of the console's checkbox for `--overwrite-keys`.
pub const OVERWRITE_KEYS_LABEL: &str = "Also to compacted and key-indexed topics";
/// The label of the console's checkbox for `--overwrite-keys` with `--into`.
pub const REPLACE_NEWER_LABEL: &str = "Also records whose keys have newer values";
