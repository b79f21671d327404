//! Reads the job log that an earlier call has left, which a spreadsheet or editor may have saved
//! since.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::path::Path;

use leaselock::text_file::{self, CTRL_Z};

use crate::commands::each::joblog::format::{Format, HEADING};

/// Our separators, and the one that spreadsheets use in countries with a decimal comma.
const SEPARATORS: [&str; 3] = ["\t", ",", ";"];
/// More than our longest row. The file may be anything, so a longer line is read in pieces.
const MAX_LINE_BYTES: u64 = 1 << 20;

/// What we need to know of a file before we append to it.
#[derive(Default)]
pub(super) struct EarlierLog {
    /// The separator in the heading, or `None` if the file lacks the current heading.
    separator: Option<&'static str>,
    /// Whether the encoding or the separator differs from that of the rows we would append.
    is_converted: bool,
    /// The last line that ends a row and isn't blank.
    last_row: String,
    /// The last line, if it doesn't end a row. The disk was full, or an editor dropped the ending.
    unended_row: Option<String>,
    is_in_quotes: bool,
}

impl EarlierLog {
    pub(super) fn read(path: &Path, format: Format) -> io::Result<Self> {
        let mut log = Self::default();
        let mut file = match File::open(path) {
            // We may be allowed to write a log, but not to read it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(log),
            file => BufReader::new(file?),
        };
        let is_utf_16 = matches!(file.fill_buf()?, [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]);

        let mut text = BufReader::new(text_file::decode(file));
        let mut line = Vec::new();
        while text.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? > 0 {
            log.on_line(&String::from_utf8_lossy(&line), format);
            line.clear();
        }
        log.is_converted = is_utf_16 || log.separator != Some(format.separator());
        Ok(log)
    }

    /// Whether the file has the current heading, and its last row ends with the cell `batch`.
    ///
    /// # Errors
    /// Fails with [`ErrorKind::InvalidData`] if so, but our rows no longer fit the file. We must
    /// then neither append to it nor erase it.
    pub(super) fn is_resumed_by(&self, batch: &str) -> io::Result<bool> {
        let Some(separator) = self.separator else { return Ok(false) };
        let ending = format!("{separator}{}", bare(batch));
        let is_ours = |row: &str| bare(row).ends_with(&ending);
        let is_resumed =
            is_ours(&self.last_row) || self.unended_row.as_deref().is_some_and(is_ours);
        if is_resumed && self.is_converted {
            let cause =
                "it has this batch's rows, but was saved as UTF-16 or with another separator";
            return Err(io::Error::new(ErrorKind::InvalidData, cause));
        }
        Ok(is_resumed)
    }

    /// Returns what must be appended before a new row can begin.
    pub(super) fn missing_ending(&self) -> &'static str {
        match self.unended_row {
            Some(_) if self.is_in_quotes => "\"\n",
            Some(_) => "\n",
            None => "",
        }
    }

    fn on_line(&mut self, line: &str, format: Format) {
        if self.separator.is_none() {
            let heading = bare(line);
            self.separator = SEPARATORS.into_iter().find(|it| heading.split(it).eq(HEADING));
        }
        if format == Format::Csv && line.matches('"').count() % 2 == 1 {
            self.is_in_quotes = !self.is_in_quotes;
        }

        if self.is_in_quotes || !line.ends_with('\n') {
            self.unended_row = Some(line.to_owned());
            return;
        }
        self.unended_row = None;
        if !line.chars().all(is_padding) {
            line.clone_into(&mut self.last_row);
        }
    }
}

/// Returns `text` without the quotes, empty cells and line ending that a spreadsheet may add.
fn bare(text: &str) -> String {
    text.trim_end_matches(is_padding).replace('"', "")
}

fn is_padding(character: char) -> bool {
    character.is_whitespace() || [',', ';', '"', char::from(CTRL_Z)].contains(&character)
}
