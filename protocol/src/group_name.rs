//! The rules for group names: any text without control characters.

use crate::limits;

/// Why a group name is invalid. The messages are for users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GroupNameError {
    /// The group id is empty.
    #[error("a group's name is empty; it has 1 to {max} bytes", max = limits::GROUP_ID_BYTES_MAX)]
    Empty,
    /// The group id is too long; holds its length in bytes.
    #[error("a group's name of {0} bytes; at most {max} are allowed", max = limits::GROUP_ID_BYTES_MAX)]
    TooLong(usize),
    /// The group id contains this control character.
    #[error("a group's name has {0:?}; all characters are allowed but control characters")]
    ControlCharacter(char),
}

/// Validates the name of a new group.
///
/// # Errors
/// If it is empty, longer than [`limits::GROUP_ID_BYTES_MAX`], or has a control character.
pub fn check(name: &str) -> Result<(), GroupNameError> {
    if name.is_empty() {
        return Err(GroupNameError::Empty);
    }
    check_len(name)?;
    control_character(name).map_or(Ok(()), |control| Err(GroupNameError::ControlCharacter(control)))
}

/// Validates the group id of a Kafka client. Kafka accepts an empty one, and any character.
///
/// # Errors
/// If it is longer than [`limits::GROUP_ID_BYTES_MAX`].
pub fn check_len(name: &str) -> Result<(), GroupNameError> {
    match name.len() {
        len if len > limits::GROUP_ID_BYTES_MAX => Err(GroupNameError::TooLong(len)),
        _ => Ok(()),
    }
}

/// Returns the first control character in a text, such as a line break or a terminal escape.
pub fn control_character(text: &str) -> Option<char> {
    text.chars().find(|c| c.is_control())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_name_is_any_text_without_control_characters() {
        for name in
            ["billing", "a b", "caf\u{e9}", "it's \"quoted\"", &"g".repeat(limits::GROUP_ID_BYTES_MAX)]
        {
            assert_eq!(check(name), Ok(()), "{name}");
        }
        assert_eq!(check(""), Err(GroupNameError::Empty));
        let long = limits::GROUP_ID_BYTES_MAX + 1;
        assert_eq!(check(&"g".repeat(long)), Err(GroupNameError::TooLong(long)));
        for control in ['\n', '\t', '\0', '\u{1b}', '\u{7f}', '\u{85}'] {
            let error = check(&format!("bill{control}ing")).expect_err("it breaks lines or terminals");
            assert_eq!(error, GroupNameError::ControlCharacter(control));
        }
        let message = GroupNameError::ControlCharacter('\n').to_string();
        assert_eq!(message, "a group's name has '\\n'; all characters are allowed but control characters");
    }
}
