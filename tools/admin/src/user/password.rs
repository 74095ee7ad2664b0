//! Reads a password from a file or the terminal, or generates one. Never from an argument, which `ps` shows.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use quire_base::whole_file;
use quire_client::access::UserAction;
use quire_client::{Client, Error};
use quire_command::failure::Failure;
use quire_command::flags::path_parser;
use quire_protocol::{CollectBTree, limits, text};
use rustix::process::{Signal, kill_current_process_group};
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use crate::question;

/// A shorter password causes a warning.
pub(crate) const STRONG_CHARS_MIN: usize = 12;
/// A password with fewer distinct characters causes a warning.
const DISTINCT_CHARS_MIN: usize = 5;
/// `_POSIX_VDISABLE`, which turns off a special key of a terminal.
const DISABLED_KEY: u8 = if cfg!(target_os = "linux") { 0 } else { 0xff };

#[derive(Debug, Args)]
pub(crate) struct Source {
    /// Read the password from this file, or with - from standard input
    #[arg(long, value_name = "FILE", value_parser = path_parser())]
    password_file: Option<PathBuf>,
}

pub(crate) struct Password {
    pub(crate) text: String,
    pub(crate) is_generated: bool,
}

/// Returns the effect of a password's change on the user's clients.
pub(crate) fn action_of(is_unchanged: bool, keep_old: Option<Duration>) -> UserAction {
    match (is_unchanged, keep_old) {
        (true, Some(_)) => UserAction::AddCredential,
        (false, None) => UserAction::ReplacePassword,
        (true, None) | (false, Some(_)) => UserAction::EndOldPassword,
    }
}

impl Password {
    /// Gives a user this password. The current one stays valid for `keep_old`.
    pub(crate) async fn store(
        &self,
        client: &Client,
        user: &str,
        keep_old: Option<Duration>,
    ) -> Result<(), Error> {
        match keep_old {
            Some(time) => client.admin().rotate_password(user, &self.text, time).await,
            None => client.admin().set_password(user, &self.text).await,
        }
    }

    /// Whether it is short, repetitive, or little more than the user's name.
    pub(crate) fn is_weak(&self, user: &str) -> bool {
        let rest = self.text.to_lowercase().replacen(&user.to_lowercase(), "?", 1);
        rest.chars().count() < STRONG_CHARS_MIN || rest.chars().collect_set().len() < DISTINCT_CHARS_MIN
    }
}

impl Source {
    pub(crate) fn is_given(&self) -> bool {
        self.password_file.is_some()
    }

    /// Reads an existing password; never generates one.
    pub(crate) fn read_existing(&self) -> Result<String, Failure> {
        if self.is_given() {
            return Ok(self.read()?.text);
        }
        if !question::is_interactive() {
            return Err(Failure::usage("a password is needed").hint("give --password-file FILE"));
        }
        prompt_hidden("password: ").map_err(|error| Failure::failed(format!("no password was read: {error}")))
    }

    pub(super) fn read(&self) -> Result<Password, Failure> {
        let given = match &self.password_file {
            Some(path) => read_file(path).map_err(|error| Failure::file(path, &error))?,
            None if question::is_interactive() => match prompt_twice()? {
                typed if typed.is_empty() => return random_password(),
                typed => typed,
            },
            None => return random_password(),
        };
        let text = validate_password(&given).map_err(Failure::usage)?;
        Ok(Password { text, is_generated: false })
    }
}

pub(crate) fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    match path == Path::new("-") {
        true => whole_file::read_from(io::stdin(), limits::CONFIG_FILE_BYTES_MAX),
        false => whole_file::read(path, limits::CONFIG_FILE_BYTES_MAX),
    }
}

/// Decodes a password from a file, a variable or the terminal, and validates it.
pub(crate) fn validate_password(given: &[u8]) -> Result<String, String> {
    let password = text::decode_secret(given).map_err(|error| format!("the password {error}"))?;
    let problem = if password.len() > limits::PASSWORD_BYTES_MAX {
        "is longer than 1,024 bytes"
    } else if password.contains(char::is_control) {
        "has control characters"
    } else if password.trim() != password {
        "begins or ends with a blank"
    } else {
        return Ok(password);
    };
    Err(format!("the password {problem}"))
}

fn prompt_twice() -> Result<Vec<u8>, Failure> {
    let ask = |prompt| {
        prompt_hidden(prompt).map_err(|error| Failure::failed(format!("no password was read: {error}")))
    };
    let typed = ask("password (leave empty to generate one): ")?;
    if !typed.is_empty() && ask("again: ")? != typed {
        return Err(Failure::failed("the passwords differ: nothing was changed"));
    }
    Ok(typed.into_bytes())
}

/// Reads a line without showing it. Ctrl-C ends the line instead of the process, so that echo is restored before the signal is sent.
fn prompt_hidden(prompt: &str) -> io::Result<String> {
    let stdin = io::stdin();
    let before = tcgetattr(&stdin)?;
    let interrupt = before.special_codes[SpecialCodeIndex::VINTR];
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    hidden.special_codes[SpecialCodeIndex::VINTR] = DISABLED_KEY;
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(&stdin, OptionalActions::Now, &hidden)?;
    eprint!("{prompt}");
    let mut line = Vec::new();
    let last = stdin.lock().bytes().find(|byte| match byte {
        Ok(byte) if *byte != b'\n' && *byte != interrupt => {
            line.push(*byte);
            false
        }
        _ => true,
    });
    tcsetattr(&stdin, OptionalActions::Now, &before)?;
    eprintln!();
    match last.transpose()? {
        Some(byte) if byte == interrupt => {
            // The terminal signals the whole group, which includes a script that runs this command.
            kill_current_process_group(Signal::INT)?;
            Err(io::ErrorKind::Interrupted.into())
        }
        None if line.is_empty() => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => String::from_utf8(line).map_err(io::Error::other),
    }
}

fn random_password() -> Result<Password, Failure> {
    let (source, mut bytes) = (Path::new("/dev/urandom"), [0; 18]);
    File::open(source)
        .and_then(|mut file| file.read_exact(&mut bytes))
        .map_err(|error| Failure::file(source, &error))?;
    Ok(Password { text: URL_SAFE_NO_PAD.encode(bytes), is_generated: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        for saved in ["pä ss", "pä ss\n", "pä ss\r\n\r\n", "\u{feff}pä ss"] {
            assert_eq!(validate_password(saved.as_bytes()), Ok("pä ss".to_owned()));
        }
        for saved in [&b"\n"[..], b"a\nb", b"a \n", b"a\tb", b"a\0b\0", b"p\xe4ss", &[b'a'; 1025]] {
            assert!(validate_password(saved).is_err(), "{saved:?}");
        }
    }

    #[test]
    fn short_and_repetitive_passwords_are_weak() {
        let is_weak = |text: &str| Password { text: text.into(), is_generated: false }.is_weak("billing");
        assert!(["abc", "äöüßéèêàçñå", "abababababababab", "Billing-2024!"].into_iter().all(is_weak));
        assert!(!is_weak("correct horse battery") && !random_password().expect("random").is_weak("billing"));
    }
}
