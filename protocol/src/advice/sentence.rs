//! A sentence for people, with the commands that it advises.
//!
//! Commands reach a sentence through format strings, other sentences and the `Display` of errors, and a formatter passes on only text.
//! So a [`Command`] puts itself into a thread-local variable while it writes its text, and the sentence's writer takes it from there.

use std::cell::Cell;
use std::fmt::{self, Debug, Display, Write};
use std::ops::{Deref, Range};

use super::Command;
use crate::rpc::advice::{Advice, AdvisedCommand};

/// Like `format!`, but returns a [`Sentence`], which keeps the commands among the arguments as values.
#[macro_export]
macro_rules! sentence {
    ($($arguments:tt)*) => {{
        // The statement drops the arguments, which a future could not hold across an await.
        let sentence = $crate::advice::Sentence::format(format_args!($($arguments)*));
        sentence
    }};
}

/// A complete text, and the commands in it. Formatting a sentence into another one keeps its commands; a `String` loses them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sentence {
    text: String,
    /// Each command with its bytes in the text, in order.
    commands: Vec<(Range<usize>, Command)>,
}

thread_local! {
    /// The command whose text is being written. Only a [`Recorder`] looks at it.
    static CURRENT_COMMAND: Cell<Option<Command>> = const { Cell::new(None) };
}

/// Collects a text, and the offsets at which its commands start.
#[derive(Default)]
struct Recorder {
    text: String,
    commands: Vec<(usize, Command)>,
}

impl Sentence {
    /// Formats a value, such as an error, and keeps the commands that it displays.
    pub fn new(text: impl Display) -> Sentence {
        Sentence::format(format_args!("{text}"))
    }

    /// Use [`sentence!`](crate::sentence).
    #[doc(hidden)]
    pub fn format(arguments: fmt::Arguments<'_>) -> Sentence {
        let mut recorder = Recorder::default();
        recorder.write_fmt(arguments).expect("the recorder does not fail");
        Sentence::with_commands(recorder.text, recorder.commands)
    }

    /// Restores a fixed or stored text, given the commands that its writer may have advised. Only a command's last occurrence counts,
    /// because such a text has its advice after the names that it quotes.
    pub fn restore(text: &str, advised: impl IntoIterator<Item = Command>) -> Sentence {
        let placed = advised.into_iter().filter_map(|command| Some((text.rfind(&command.text())?, command)));
        Sentence::with_commands(text.to_owned(), placed.collect())
    }

    /// Returns the text and its commands, for a message that has no other sentence.
    pub fn encode(self) -> (String, Option<Advice>) {
        let mut advice = Advice::default();
        (advice.add(self), Some(advice))
    }

    /// Finds the commands of a received text among those of its message.
    pub fn decode(text: String, advice: Option<&Advice>) -> Sentence {
        let Some(advice) = advice else { return text.into() };
        let crc = crc32fast::hash(text.as_bytes());
        let own = advice.commands.iter().filter(|sent| sent.sentence_crc == crc).map(|sent| {
            (sent.start as usize, Command { words: sent.words.clone(), trailing: sent.trailing.clone() })
        });
        Sentence::with_commands(text, own.collect())
    }

    /// Returns the advised commands, in order.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.commands.iter().map(|(_, command)| command)
    }

    /// Replaces each command.
    #[must_use]
    pub fn map_commands(&self, map: impl Fn(&Command) -> Command) -> Sentence {
        Sentence::new(fmt::from_fn(|f| self.write(f, &map)))
    }

    /// Returns the text with the flags that select a cluster in each command.
    pub fn for_cluster(&self, flags_of: impl Fn(&Command) -> String) -> String {
        self.map_commands(|command| command.clone().for_cluster(&flags_of(command))).text
    }

    /// Cuts the text to at most this many bytes.
    #[must_use]
    pub fn truncated(mut self, bytes_max: usize) -> Sentence {
        let mut end = self.text.floor_char_boundary(bytes_max);
        // A part of a command could be another command.
        while let Some((bytes, _)) = self.commands.pop_if(|(bytes, _)| bytes.end > end) {
            end = end.min(bytes.start);
        }
        self.text.truncate(end);
        self
    }

    /// Keeps only the commands that the text has at their offsets, because offsets can come from the network.
    fn with_commands(text: String, mut placed: Vec<(usize, Command)>) -> Sentence {
        placed.sort_by_key(|(start, _)| *start);
        let mut commands = Vec::new();
        let mut end = 0;
        for (start, command) in placed {
            let written = command.text();
            if start >= end && text.get(start..).is_some_and(|rest| rest.starts_with(&written)) {
                end = start + written.len();
                commands.push((start..end, command));
            }
        }
        Sentence { text, commands }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, map: &dyn Fn(&Command) -> Command) -> fmt::Result {
        let mut end = 0;
        for (bytes, command) in &self.commands {
            write!(f, "{}{}", &self.text[end..bytes.start], map(command))?;
            end = bytes.end;
        }
        f.write_str(&self.text[end..])
    }
}

impl Advice {
    /// Adds a sentence's commands, and returns its text for another field of the same message.
    ///
    /// A message has one list of commands for all its texts, which are plain strings in any of its fields. The protocol identifies a
    /// command's text by its CRC. The offset alone would also match a user's name that looks like the command, in another text.
    pub fn add(&mut self, sentence: Sentence) -> String {
        let sentence_crc = crc32fast::hash(sentence.text.as_bytes());
        for (bytes, Command { words, trailing }) in sentence.commands {
            self.commands.push(AdvisedCommand { sentence_crc, start: bytes.start as u32, words, trailing });
        }
        sentence.text
    }

    /// Like [`Advice::add`], for a list.
    pub fn add_all(&mut self, sentences: Vec<Sentence>) -> Vec<String> {
        sentences.into_iter().map(|sentence| self.add(sentence)).collect()
    }
}

/// Prost derives `Eq` for no message with a list of messages.
impl Eq for Advice {}

impl Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        CURRENT_COMMAND.set(Some(self.clone()));
        let written = f.write_str(&self.text());
        CURRENT_COMMAND.set(None);
        written
    }
}

impl Write for Recorder {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        if let Some(command) = CURRENT_COMMAND.take() {
            self.commands.push((self.text.len(), command));
        }
        self.text.write_str(text)
    }
}

impl Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, &Command::clone)
    }
}

impl Debug for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(&self.text, f)
    }
}

impl Deref for Sentence {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Sentence {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

/// For a text without commands.
impl From<String> for Sentence {
    fn from(text: String) -> Sentence {
        Sentence { text, ..Sentence::default() }
    }
}

/// For a text without commands.
impl From<&str> for Sentence {
    fn from(text: &str) -> Sentence {
        text.to_owned().into()
    }
}

/// For readers without flags, such as Kafka's clients and the log.
impl From<Sentence> for String {
    fn from(sentence: Sentence) -> String {
        sentence.text
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command;

    fn flagged(sentence: &Sentence) -> String {
        sentence.for_cluster(|_| "-F".to_owned())
    }

    fn received(sentence: Sentence) -> Sentence {
        let (text, advice) = sentence.encode();
        Sentence::decode(text, advice.as_ref())
    }

    #[test]
    fn commands_pass_through_errors_and_other_sentences() {
        #[derive(Debug, thiserror::Error)]
        #[error("{why}; or run '{}'", command!("group reset {} --to end", "-g"))]
        struct Refusal {
            why: Sentence,
        }

        let refusal = Refusal { why: sentence!("see: {}", command!("topic list")) };
        assert_eq!(refusal.to_string(), "see: quire topic list; or run 'quire group reset --to end -- '-g''");
        assert_eq!(
            flagged(&received(sentence!("é: {refusal}."))),
            "é: see: quire topic list -F; or run 'quire group reset --to end -F -- '-g''."
        );
    }

    #[test]
    fn only_commands_that_use_a_cluster_get_its_flags() {
        let [dev, data, other] =
            [command!("dev"), command!("cluster profile --data DIR"), command!("ping --profile source")];
        let sentence = sentence!("{dev}, {data} or {other}");
        assert_eq!(flagged(&sentence), sentence.text);
    }

    #[test]
    fn a_users_text_is_no_command() {
        let name = "see: quire topic list";
        let mut advice = Advice::default();
        let texts =
            advice.add_all(vec![sentence!("see: {}; {name}", command!("topic list")), sentence!("{name}")]);
        let shown = texts.into_iter().map(|text| flagged(&Sentence::decode(text, Some(&advice))));
        assert_eq!(Vec::from_iter(shown), ["see: quire topic list -F; see: quire topic list", name]);
    }

    #[test]
    fn a_command_that_became_a_string_is_text() {
        let nested = fmt::from_fn(|f| f.write_str(&command!("ping").to_string()));
        assert_eq!(flagged(&sentence!("{nested}; {}", command!("ping"))), "quire ping; quire ping -F");
    }

    #[test]
    fn a_stored_text_gets_the_commands_that_it_has() {
        let stored =
            Sentence::restore("\"quire ping\" failed: quire ping", [command!("user list"), command!("ping")]);
        assert_eq!(flagged(&stored), "\"quire ping\" failed: quire ping -F");
    }

    #[test]
    fn truncation_leaves_no_part_of_a_command() {
        let sentence = sentence!("{}; {}", command!("ping"), command!("topic delete {}", "orders"));
        assert_eq!(flagged(&sentence.clone().truncated(sentence.len() - 1)), "quire ping -F; ");
        assert_eq!(sentence.clone().truncated(sentence.len()), sentence);
    }

    proptest! {
        #[test]
        fn received_values_never_change_the_text(
            text in "(quire a|é| ){0,4}", starts in prop::collection::vec(0u32..20, 0..4), word in "a?",
        ) {
            let sentence_crc = crc32fast::hash(text.as_bytes());
            let command = |start| AdvisedCommand { sentence_crc, start, words: vec![word.clone()], trailing: vec![] };
            let advice = Advice { commands: starts.into_iter().map(command).collect() };
            prop_assert_eq!(Sentence::decode(text.clone(), Some(&advice)).to_string(), text);
        }
    }
}
