//! The choices that every view of records has: the isolation level, and the formats of keys and values.

use std::fmt;

use maud::{Html, html};
use quire_client::{ConsumedRecord, IsolationLevel};
use quire_command::schema::{DecodedRecord, Decoder, Decoding, Primitive};
use serde::{Deserialize, Serialize};

use crate::command_line::CommandLine;
use crate::view;

/// These parameters travel from a list or a replay to the pages that it links to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct Reading {
    pub uncommitted: Option<bool>,
    pub key_as: Option<ReadAs>,
    pub value_as: Option<ReadAs>,
}

/// A format that replaces the console's schemas.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ReadAs {
    Stored,
    Number(Primitive),
}

/// The console's decoder with the formats of one view.
pub struct ViewDecoder {
    decoder: Decoder,
    reading: Reading,
}

impl Reading {
    pub fn is_uncommitted(self) -> bool {
        self.uncommitted == Some(true)
    }

    pub fn isolation(self) -> IsolationLevel {
        if self.is_uncommitted() { IsolationLevel::ReadUncommitted } else { IsolationLevel::ReadCommitted }
    }

    pub fn with_uncommitted(self) -> Reading {
        Reading { uncommitted: Some(true), ..self }
    }

    /// Renders the form fields `key_as` and `value_as`.
    pub fn format_fields(self) -> Html {
        let menu = |name, chosen: Option<ReadAs>| {
            html! {
                select name=(name) {
                    option value="" { "Automatic" }
                    option value=(ReadAs::Stored) selected[chosen == Some(ReadAs::Stored)] { "Stored bytes" }
                    optgroup label="Big-endian number" {
                        @for number in Primitive::ALL { option selected[chosen == Some(ReadAs::Number(number))] { (number.name()) } }
                    }
                }
            }
        };
        html! { (view::field("Keys as", menu("key_as", self.key_as))) (view::field("Values as", menu("value_as", self.value_as))) }
    }

    /// Renders a form field for each parameter.
    pub fn fields(self) -> Html {
        html! {
            (self.format_fields())
            label.check { input type="checkbox" name="uncommitted" value="true" checked[self.is_uncommitted()]; "Uncommitted records" }
        }
    }

    pub fn hidden_fields(self) -> Html {
        html! {
            input type="hidden" name="uncommitted" value=[self.uncommitted];
            input type="hidden" name="key_as" value=[self.key_as];
            input type="hidden" name="value_as" value=[self.value_as];
        }
    }

    /// Adds the flags with which a command reads and decodes as the view does.
    pub fn add_flags(self, line: CommandLine, decoder: &Decoder) -> CommandLine {
        let is_replaced = |flag: &str| {
            (self.key_as.is_some() && flag.starts_with("--key-"))
                || (self.value_as.is_some() && flag.starts_with("--value-"))
        };
        let kept = decoder.flags().iter().filter(|(flag, _)| !is_replaced(flag));
        kept.fold(line, |line, (flag, value)| line.option(flag, value))
            .optional("--key-schema", self.key_as)
            .optional("--value-schema", self.value_as)
            .flag("--uncommitted", self.is_uncommitted())
    }
}

impl ViewDecoder {
    pub fn new(decoder: &Decoder, reading: Reading) -> ViewDecoder {
        let number = |format| if let Some(ReadAs::Number(number)) = format { Some(number) } else { None };
        ViewDecoder {
            decoder: decoder.with_primitives(number(reading.key_as), number(reading.value_as)),
            reading,
        }
    }

    pub async fn decode(&self, record: &ConsumedRecord) -> DecodedRecord {
        let DecodedRecord { key, value } = self.decoder.decode(record).await;
        let chosen =
            |format, decoding| if format == Some(ReadAs::Stored) { Decoding::Plain } else { decoding };
        DecodedRecord { key: chosen(self.reading.key_as, key), value: chosen(self.reading.value_as, value) }
    }
}

/// The names are those of `--value-schema`.
impl fmt::Display for ReadAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ReadAs::Stored => "none",
            ReadAs::Number(number) => number.name(),
        })
    }
}

impl From<ReadAs> for String {
    fn from(format: ReadAs) -> String {
        format.to_string()
    }
}

impl TryFrom<String> for ReadAs {
    type Error = &'static str;

    fn try_from(name: String) -> Result<ReadAs, &'static str> {
        let format = if name == "none" {
            Some(ReadAs::Stored)
        } else {
            Primitive::from_name(&name).map(ReadAs::Number)
        };
        format.ok_or("the formats are none, int16, int32, int64, float and double")
    }
}
