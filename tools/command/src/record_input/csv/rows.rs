//! Splits CSV into rows of cells, and counts lines. `csv-core` accepts any quoting, so this file checks it.

use std::io::{BufRead, Read};

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use quire_protocol::limits;

use crate::record_input::{BYTE_ORDER_MARK, LineError, Remedy};

pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";
/// The number of columns of an Excel sheet.
const COLUMNS_MAX: usize = 16_384;
const ROW_BYTES_MAX: usize = limits::BATCH_BYTES_MAX;
const QUOTING_ADVICE: &str = "put the cell between quotes, and write each quote in it twice";

pub(super) struct RowReader {
    input: Box<dyn BufRead + Send>,
    parser: Reader,
    /// The current row as it was written.
    raw: Vec<u8>,
    /// The line at which the current row begins.
    pub line: u64,
    line_ends: u64,
    is_after_cr: bool,
}

impl RowReader {
    pub(super) fn new(input: Box<dyn BufRead + Send>) -> RowReader {
        RowReader { input, parser: Reader::new(), raw: Vec::new(), line: 1, line_ends: 0, is_after_cr: false }
    }

    /// Takes the delimiter that is given, else that of Excel's `sep=` line, else the only candidate in the first row.
    /// Returns false if there is none.
    pub(super) fn choose_delimiter(&mut self, given: Option<u8>) -> Result<bool, LineError> {
        let (mut head, candidates) = self.read_head()?;
        let mut stated = None;
        if let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n']
        | [b'"', b's', b'e', b'p', b'=', delimiter, b'"', b'\r' | b'\n'] = head[..]
        {
            stated = Some(delimiter);
            head.drain(..head.len() - 1);
        }
        let delimiter = match (given.or(stated), &candidates[..]) {
            (None, [first, second, ..]) => {
                let what =
                    format!("the header has both {:?} and {:?}", char::from(*first), char::from(*second));
                return Err(LineError::new(what, "name the one that separates the columns with --delimiter"));
            }
            (known, _) => known.or(candidates.first().copied()),
        };
        self.parser = ReaderBuilder::new().delimiter(delimiter.unwrap_or(b',')).build();
        let rest = std::mem::replace(&mut self.input, Box::new(std::io::empty()));
        self.input = Box::new(std::io::Cursor::new(head).chain(rest));
        Ok(delimiter.is_some())
    }

    /// Reads up to the end of the first row that is not blank. Returns those bytes, and the delimiters outside quotes.
    fn read_head(&mut self) -> Result<(Vec<u8>, Vec<u8>), LineError> {
        let (mut head, mut candidates) = (Vec::new(), Vec::new());
        let (mut is_quoted, mut may_open, mut has_text) = (false, true, false);
        for byte in self.input.by_ref().take(ROW_BYTES_MAX as u64).bytes() {
            let byte = byte.map_err(LineError::unreadable)?;
            head.push(byte);
            match byte {
                _ if head == BYTE_ORDER_MARK => (head, may_open, has_text) = (Vec::new(), true, false),
                b'"' if may_open => (is_quoted, has_text) = (!is_quoted, true),
                _ if is_quoted => {}
                b'\r' | b'\n' if has_text => break,
                b'\r' | b'\n' => candidates.clear(),
                b' ' => {}
                _ if DELIMITERS.contains(&byte) => {
                    may_open = true;
                    if !candidates.contains(&byte) {
                        candidates.push(byte);
                    }
                }
                _ => (may_open, has_text) = (false, true),
            }
        }
        Ok((head, candidates))
    }

    /// Returns the next row that has text in a cell.
    pub(super) fn next_row(&mut self) -> Result<Option<Vec<String>>, LineError> {
        while self.skip_line_ends()? {
            let cells = self.read_row()?;
            if cells.iter().any(|cell| !cell.trim().is_empty()) {
                return Ok(Some(cells));
            }
        }
        Ok(None)
    }

    pub(super) fn begins_with_quote(&self) -> bool {
        self.raw.starts_with(b"\"")
    }

    /// Returns false at the end of the input.
    fn skip_line_ends(&mut self) -> Result<bool, LineError> {
        loop {
            self.line = self.line_ends + 1;
            match self.input.fill_buf().map_err(LineError::unreadable)?.first().copied() {
                Some(byte @ (b'\r' | b'\n')) => self.count_line_end(byte),
                other => return Ok(other.is_some()),
            }
            self.input.consume(1);
        }
    }

    fn count_line_end(&mut self, byte: u8) {
        self.line_ends += u64::from(byte == b'\r' || byte == b'\n' && !self.is_after_cr);
        self.is_after_cr = byte == b'\r';
    }

    fn read_row(&mut self) -> Result<Vec<String>, LineError> {
        self.raw.clear();
        let mut cells = Vec::new();
        while cells.len() < COLUMNS_MAX {
            let (cell, is_last) = self.read_cell(cells.len() + 1)?;
            cells.push(cell);
            if is_last {
                (0..self.raw.len()).for_each(|at| self.count_line_end(self.raw[at]));
                return Ok(cells);
            }
        }
        Err(LineError::new(
            format!("the row has more than {COLUMNS_MAX} cells"),
            "check that the input is CSV",
        ))
    }

    /// Returns the cell's text, and whether the row ends with it.
    fn read_cell(&mut self, number: usize) -> Result<(String, bool), LineError> {
        let (start, mut cell, mut chunk) = (self.raw.len(), Vec::new(), [0; 256]);
        let is_last = loop {
            let available = self.input.fill_buf().map_err(LineError::unreadable)?;
            // A line feed at the end of the input completes every row but one with an open quote.
            let is_at_end = available.is_empty();
            let available = if is_at_end { b"\n" } else { available };
            let (result, read, written) = self.parser.read_field(available, &mut chunk);
            self.raw.extend_from_slice(&available[..read]);
            cell.extend_from_slice(&chunk[..written]);
            self.input.consume(if is_at_end { 0 } else { read });
            match result {
                _ if self.raw.len() > ROW_BYTES_MAX => {
                    let what = format!("the row is longer than {} MiB", ROW_BYTES_MAX >> 20);
                    return Err(LineError::new(
                        what,
                        "no record is that large; check that its quotes are closed",
                    ));
                }
                ReadFieldResult::Field { record_end } => break record_end,
                _ if is_at_end => {
                    return Err(LineError::new(
                        format!("the quote of cell {number} is never closed"),
                        QUOTING_ADVICE,
                    ));
                }
                _ => {}
            }
        };
        let written = &self.raw[start..self.raw.len() - 1];
        let quoted_length = || cell.len() + cell.iter().filter(|byte| **byte == b'"').count() + 2;
        if written.starts_with(b"\"") && !(written.ends_with(b"\"") && written.len() == quoted_length()) {
            return Err(LineError::new(
                format!("cell {number} has text after its closing quote"),
                QUOTING_ADVICE,
            ));
        }
        let text = String::from_utf8(cell).map_err(|_| LineError {
            what: format!("cell {number} is not UTF-8"),
            remedy: Remedy::Through(
                "save the file as \"CSV UTF-8\", or convert it",
                "iconv -f WINDOWS-1252 -t UTF-8",
            ),
        })?;
        Ok((text, is_last))
    }
}
