//! Turns CSV with a header into records. A row becomes a JSON object of strings, because guessed types would change `007` or `1.10`.

mod rows;
use crate::input_kind::{Invocation, SAVE_AS_CSV_HINT};

#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::io::BufRead;

use crate::output::counted;
use bytes::Bytes;
use clap::Args;
use quire_protocol::batch::Record;
use serde::Serializer;

use super::{InputError, InputRecord, LineError, Remedy, shorten};
use rows::{DELIMITERS, RowReader};

const HEADER_ADVICE: &str = "the first row must name every column; delete titles and comments above it";

/// How CSV is read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct CsvArgs {
    /// With --input csv: the column that holds the key
    #[arg(long, value_name = "NAME")]
    key_column: Option<String>,
    /// With --input csv: the character between cells; '\t' is a tab [default: the comma, semicolon, tab or bar in the header]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
}

/// An iterator that parses rows into records, and ends after the first error.
pub struct CsvInput {
    source_name: String,
    invocation: Invocation,
    args: CsvArgs,
    rows: RowReader,
    /// Empty until the header is read. Spreadsheets export unused columns, whose names are empty.
    columns: Vec<String>,
    key_index: Option<usize>,
    has_delimiter: bool,
    note: Option<String>,
    has_noted_empty_key: bool,
    ended: bool,
}

impl CsvInput {
    /// Creates a parser for `reader`. Errors refer to it as `source_name`.
    pub fn new(
        source_name: String,
        invocation: Invocation,
        args: CsvArgs,
        reader: Box<dyn BufRead + Send>,
    ) -> CsvInput {
        let rows = RowReader::new(reader);
        CsvInput {
            source_name,
            invocation,
            args,
            rows,
            columns: Vec::new(),
            key_index: None,
            has_delimiter: false,
            note: None,
            has_noted_empty_key: false,
            ended: false,
        }
    }

    fn read(&mut self) -> Result<Option<InputRecord>, LineError> {
        if self.columns.is_empty() {
            self.has_delimiter = self.rows.choose_delimiter(self.args.delimiter)?;
            let Some(header) = self.rows.next_row()? else { return Ok(None) };
            self.set_header(&header)?;
        }
        while let Some(cells) = self.rows.next_row()? {
            let line = self.rows.line;
            if self.columns.len() > 1
                && cells.iter().take(self.columns.len()).map(|cell| column_name(cell)).eq(&self.columns)
            {
                self.note = Some(format!("line {line} repeats the header, and is skipped"));
                continue;
            }
            self.check_row(&cells)?;
            let mut value = Vec::new();
            let fields = self.columns.iter().zip(&cells).filter(|(name, _)| !name.is_empty());
            serde_json::Serializer::new(&mut value)
                .collect_map(fields)
                .expect("strings are written to memory");
            let key =
                self.key_index.map(|index| Bytes::from(cells[index].clone())).filter(|key| !key.is_empty());
            if key.is_none()
                && self.key_index.is_some()
                && !std::mem::replace(&mut self.has_noted_empty_key, true)
            {
                self.note = Some(format!("line {line} is the first row with an empty key cell"));
            }
            let record = Record { key, value: Some(value.into()), ..Record::default() };
            return Ok(Some(InputRecord {
                line,
                record,
                partition: None,
                is_dumped: false,
                original_partition: None,
                note: self.note.take(),
            }));
        }
        Ok(None)
    }

    fn set_header(&mut self, cells: &[String]) -> Result<(), LineError> {
        if !self.rows.begins_with_quote()
            && (cells[0].starts_with('{') || cells[0].starts_with("[{") || cells[0] == "[")
        {
            return Err(LineError { what: "this is JSON, not CSV".into(), remedy: Remedy::AsLines });
        }
        if is_markup(&cells[0]) {
            return Err(LineError::new("this is XML or HTML, not CSV", SAVE_AS_CSV_HINT));
        }
        self.columns = cells.iter().map(|cell| column_name(cell).to_owned()).collect();
        while self.columns.pop_if(|name| name.is_empty()).is_some() {}
        let mut seen = HashSet::new();
        if let Some(twice) = self.columns.iter().find(|name| !name.is_empty() && !seen.insert(*name)) {
            return Err(LineError::new(
                format!("two columns are named {:?}", shorten(twice)),
                "give each its own name in the first row",
            ));
        }
        if cells.len() > 1 && cells[1..].iter().all(|cell| cell.starts_with(' ')) {
            self.note = Some(
                "the header has a space after each delimiter; in rows, such spaces are part of the cells"
                    .to_owned(),
            );
        }
        let listed = shorten(&self.columns.join(", "));
        if self
            .columns
            .iter()
            .any(|name| name.contains(char::is_numeric) && !name.contains(char::is_alphabetic))
        {
            self.note = Some(format!(
                "line {} is read as the header, although it looks like data: {listed}",
                self.rows.line
            ));
        }
        if let Some(wanted) = &self.args.key_column {
            let missing = || {
                LineError::new(
                    format!("no column is named {wanted:?}; the header has: {listed}"),
                    "check --key-column, and that the header is the first row",
                )
            };
            let exact = self.columns.iter().position(|name| name == wanted.trim());
            let in_any_case =
                || self.columns.iter().position(|name| name.eq_ignore_ascii_case(wanted.trim()));
            self.key_index = Some(exact.or_else(in_any_case).ok_or_else(missing)?);
        }
        Ok(())
    }

    fn check_row(&self, cells: &[String]) -> Result<(), LineError> {
        if cells.len() < self.columns.len() {
            let what = format!(
                "the row has {}, and the header has {}",
                counted(cells.len() as u64, "cell"),
                self.columns.len()
            );
            return Err(LineError::new(
                what,
                "add the missing cells or delete the line; a cell with a line break needs quotes",
            ));
        }
        let is_unnamed = |index: usize| self.columns.get(index).is_none_or(String::is_empty);
        if let Some(index) =
            (0..cells.len()).find(|index| is_unnamed(*index) && !cells[*index].trim().is_empty())
        {
            let advice = match self.columns.len() {
                width if width > 1 && index >= width => {
                    "name the column in the first row, or quote the cell that holds the delimiter"
                }
                _ => HEADER_ADVICE,
            };
            return Err(LineError::new(format!("cell {} has no name in the header", index + 1), advice));
        }
        if !self.has_delimiter
            && !self.rows.begins_with_quote()
            && cells[0].bytes().any(|byte| DELIMITERS.contains(&byte))
        {
            let advice = "delete titles above the header; if there is only one column, add: --delimiter ,";
            return Err(LineError::new(
                "the header has one column, and this row seems to have several",
                advice,
            ));
        }
        Ok(())
    }
}

impl Iterator for CsvInput {
    type Item = Result<InputRecord, InputError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let next = self.read();
        self.ended = !matches!(next, Ok(Some(_)));
        next.map_err(|problem| problem.locate(&self.source_name, self.rows.line, &self.invocation))
            .transpose()
    }
}

/// Returns whether a file's name says that it is CSV.
pub(super) fn has_csv_name(name: &str) -> bool {
    let name = name.to_lowercase();
    let extension = name.rsplit('.').find(|part| !["gz", "zst", "zstd"].contains(part));
    matches!(extension, Some("csv" | "tsv"))
}

/// Returns the delimiter, if the line is a list of names.
pub(super) fn header_delimiter(line: &[u8]) -> Option<u8> {
    let line = str::from_utf8(line).ok()?.trim_start_matches('\u{feff}');
    let is_name = |name: &str| {
        name.starts_with(char::is_alphabetic)
            && name.chars().all(|c| c.is_alphanumeric() || " _-.()/%".contains(c))
    };
    let delimiter = line.bytes().find(|byte| DELIMITERS.contains(byte))?;
    line.split(char::from(delimiter)).all(|cell| is_name(cell.trim_matches('"'))).then_some(delimiter)
}

/// Spreadsheets have formats in XML, and many programs export HTML under the name of a workbook.
fn is_markup(first_cell: &str) -> bool {
    let start = column_name(first_cell).to_ascii_lowercase();
    ["<?xml", "<!doctype", "<html", "<table"].iter().any(|tag| start.starts_with(tag))
}

/// In joined files, a repeated header has its own byte-order mark, which hides the quotes of its first cell from the parser.
fn column_name(cell: &str) -> &str {
    cell.strip_prefix('\u{feff}').map_or(cell, |name| name.trim_matches('"')).trim()
}

fn parse_delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        b"\\t" | b"tab" => Ok(b'\t'),
        [byte] if !b"\"\r\n".contains(byte) => Ok(*byte),
        _ => Err("write one ASCII character, e.g. ';' or '\\t'"),
    }
}
