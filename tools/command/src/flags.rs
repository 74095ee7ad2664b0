//! Flags and values that several commands take.

use std::path::PathBuf;
use std::str::FromStr;

use clap::Args;
use clap::builder::{PathBufValueParser, TypedValueParser};
use quire_protocol::{PartitionIndex, limits};

/// Parses a path, expanding a leading `~`.
pub fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(quire_base::home::from_home)
}

/// Parses `key=value`.
pub fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let parted = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = parted.ok_or("write KEY=VALUE, e.g. retention.ms=3600000")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Answers as JSON.
#[derive(Debug, Clone, Copy, Args)]
pub struct JsonArg {
    /// Write one JSON object a line
    #[arg(long)]
    pub json: bool,
}

/// One partition or an inclusive range of partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionRange {
    first: u32,
    last: u32,
}

impl PartitionRange {
    /// Returns the partitions in ascending order.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionIndex> + use<> {
        (self.first..=self.last).map(PartitionIndex)
    }
}

impl FromStr for PartitionRange {
    type Err = String;

    fn from_str(text: &str) -> Result<PartitionRange, String> {
        let number = |text: &str| text.parse::<u32>().ok();
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let range = number(first).zip(number(last)).filter(|(first, last)| first <= last);
        let (first, last) = range.ok_or("write a partition, e.g. 3, or a range of them, e.g. 0-99")?;
        // Bounds the list that callers build from the range.
        if last - first >= limits::TOPIC_PARTITIONS_MAX {
            return Err(format!("a topic has at most {} partitions", limits::TOPIC_PARTITIONS_MAX));
        }
        Ok(PartitionRange { first, last })
    }
}

/// A header that records must have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HeaderArg {
    /// The header's key.
    pub name: String,
    /// The required value.
    pub value: String,
}

impl FromStr for HeaderArg {
    type Err = String;

    fn from_str(text: &str) -> Result<HeaderArg, String> {
        match text.split_once('=') {
            Some((name, value)) if !name.is_empty() => {
                Ok(HeaderArg { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("write the header's name and its value, e.g. carrier=UA".into()),
        }
    }
}

/// Parses `100`, `64KiB` or `2GB` into bytes.
///
/// # Errors
/// If the text is not a size.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    quire_protocol::quantity::bytes(text)
        .ok_or_else(|| format!("\"{text}\" is not a size: write 100, 64KiB or 2GB"))
}
