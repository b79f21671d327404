//! `--joblog`: a table with a row for each attempt of this call.
//!
//! Only the parent writes it, so that an attempt gets its row even if its worker is killed. Each
//! row is a single write in append mode, so several calls can share a file.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::UNIX_EPOCH;

use leaselock::inspect::this_host;

use crate::commands::each::attempt::{Attempt, AttemptEnd};
use crate::output::exit::{self, CliError};

/// The item comes first, because a spreadsheet that expects another separator would honour its
/// quotes nowhere else.
const HEADING: [&str; 7] = ["item", "host", "start", "seconds", "attempt", "exit_code", "outcome"];

/// Excel only reads a `.csv` file as UTF-8 if it begins with this.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// An open log that has its heading.
pub(super) struct LogFile {
    file: File,
    is_csv: bool,
}

/// Writes the rows on a thread, because the file may be a pipe with a slow reader.
pub(super) struct JobLog {
    rows: Sender<(Attempt, AttemptEnd)>,
    thread: JoinHandle<io::Result<()>>,
}

impl LogFile {
    /// Opens the log named by the option's value: `FILE`, `+FILE` or `-`.
    pub(super) fn open(value: &OsStr) -> Result<Self, CliError> {
        let to_append = value.as_bytes().strip_prefix(b"+");
        let path = Path::new(to_append.map_or(value, OsStr::from_bytes));
        Self::open_path(path, to_append.is_some()).map_err(|error| {
            CliError::new(exit::USAGE, format!("cannot write the job log {path:?}: {error}"))
                .hint("give --joblog a writable file in a directory that exists")
        })
    }

    /// Whether the rows may appear on the terminal, directly or through a program such as `tee`.
    pub(super) fn may_reach_terminal(&self) -> bool {
        self.file.is_terminal() || self.file.metadata().is_ok_and(|it| it.file_type().is_fifo())
    }

    fn open_path(path: &Path, appends: bool) -> io::Result<Self> {
        // If we opened `/dev/stdout` again, we'd empty a redirected file, or overwrite our output.
        let own_output = match path.to_str() {
            Some("-" | "/dev/stdout" | "/dev/fd/1") => {
                Some(io::stdout().as_fd().try_clone_to_owned()?)
            }
            Some("/dev/stderr" | "/dev/fd/2") => Some(io::stderr().as_fd().try_clone_to_owned()?),
            _ => None,
        };
        let is_own_output = own_output.is_some();
        let file = match own_output {
            Some(output) => File::from(output),
            None => OpenOptions::new().append(true).create(true).open(path)?,
        };
        let metadata = file.metadata()?;
        if !appends && !is_own_output && metadata.is_file() {
            file.set_len(0)?;
        }

        let is_csv = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("csv"));
        let mut log = Self { file, is_csv };
        if !appends || metadata.len() == 0 {
            let mut heading = HEADING.map(str::to_owned);
            if is_csv {
                heading[0].insert_str(0, BYTE_ORDER_MARK);
            }
            log.write(&heading)?;
        }
        Ok(log)
    }

    fn write(&mut self, cells: &[String]) -> io::Result<()> {
        let row = cells.join(if self.is_csv { "," } else { "\t" }) + "\n";
        self.file.write_all(row.as_bytes())
    }
}

impl JobLog {
    pub(super) fn start(mut file: LogFile) -> io::Result<Self> {
        let (rows, receiver) = mpsc::channel();
        let write_rows = move || {
            receiver.into_iter().try_for_each(|(attempt, end)| file.write(&cells(&attempt, &end)))
        };
        Ok(Self { rows, thread: thread::Builder::new().spawn(write_rows)? })
    }

    pub(super) fn add(&self, attempt: Attempt, end: AttemptEnd) {
        // This fails after a write error, which `finish` reports.
        let _ = self.rows.send((attempt, end));
    }

    /// Waits until every row is written. Returns the error if any was lost.
    pub(super) fn finish(self) -> Option<CliError> {
        drop(self.rows);
        let error = self.thread.join().ok()?.err()?;
        Some(CliError::new(exit::INTERNAL, format!("the job log is incomplete: {error}")))
    }
}

fn cells(attempt: &Attempt, end: &AttemptEnd) -> [String; 7] {
    [
        // Quotes alone don't stop a spreadsheet from evaluating `=1+1`, or from converting `00123`
        // and `MARCH1`. What it converts depends on its language, so mark every item as text.
        in_quotes(&format!("'{}", attempt.item)),
        cell(this_host()),
        humantime::format_rfc3339_millis(UNIX_EPOCH + attempt.started.wall).to_string(),
        format!("{:.3}", end.duration.as_secs_f64()),
        attempt.number.to_string(),
        end.exit_code.map(|code| code.to_string()).unwrap_or_default(),
        cell(end.problem.as_deref().unwrap_or("succeeded")),
    ]
}

/// Quotes `text` if it contains a separator or a quote.
fn cell(text: &str) -> String {
    if text.contains([',', '\t', '\n', '\r', '"']) { in_quotes(text) } else { text.to_owned() }
}

/// Quotes `text` as in RFC 4180.
fn in_quotes(text: &str) -> String {
    format!("\"{}\"", text.replace('"', "\"\""))
}
