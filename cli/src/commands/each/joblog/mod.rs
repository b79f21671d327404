//! `--joblog`: a table with a row for each attempt of this call.
//!
//! Each row is a single write in append mode, so several calls can share a file.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::UNIX_EPOCH;

use leaselock::inspect::this_host;

use crate::commands::each::attempt::{Attempt, AttemptEnd};
use crate::commands::each::joblog::earlier::EarlierLog;
use crate::commands::each::joblog::format::{Format, HEADING};
use crate::commands::each::relay::Target;
use crate::output::descriptor;
use crate::output::exit::{self, CliError};
use crate::output::format::print_status;

mod earlier;
mod format;

/// Excel only reads a `.csv` file as UTF-8 if it begins with this.
const BYTE_ORDER_MARK: &str = "\u{feff}";

/// An open log that has its heading.
pub(super) struct LogFile {
    file: File,
    format: Format,
    /// The last cell of every row.
    batch: String,
    /// What a torn last row lacks. We write it only with our first row, or a later call would take
    /// the torn row for a whole one of another batch.
    missing_ending: &'static str,
    has_failed: bool,
}

/// Writes the rows on a thread, because the file may be a pipe with a slow reader.
pub(super) struct JobLog {
    rows: Sender<(Attempt, AttemptEnd)>,
    thread: JoinHandle<LogFile>,
}

impl LogFile {
    /// Opens the log named by the option's value, `FILE`, `+FILE` or `-`, for the batch `prefix`.
    pub(super) fn open(value: &OsStr, prefix: &str) -> Result<Self, CliError> {
        let to_append = value.as_bytes().strip_prefix(b"+");
        let path = Path::new(to_append.map_or(value, OsStr::from_bytes));
        Self::open_path(path, to_append.is_some(), prefix).map_err(|error| {
            let hint = match error.kind() {
                io::ErrorKind::InvalidData => "rename that file, or give --joblog another one",
                _ => "give --joblog a writable file in a directory that exists",
            };
            CliError::new(exit::USAGE, format!("cannot write the job log {path:?}: {error}"))
                .hint(hint)
        })
    }

    /// Whether the rows may appear on the terminal, directly or through a program such as `tee`.
    pub(super) fn may_reach_terminal(&self) -> bool {
        self.file.is_terminal() || self.file.metadata().is_ok_and(|it| it.file_type().is_fifo())
    }

    /// Returns which of our outputs the log shares with the children, if any.
    pub(super) fn shared_output(&self) -> Option<Target> {
        if descriptor::is_same_file(&self.file, io::stdout()) {
            return Some(Target::Stdout);
        }
        descriptor::is_same_file(&self.file, io::stderr()).then_some(Target::Stderr)
    }

    /// Writes the attempt's row, blocking if the reader is slow. Reports the first error, and then
    /// writes no more rows, because the last one may be torn.
    pub(super) fn add(&mut self, attempt: &Attempt, end: &AttemptEnd) {
        if !self.has_failed
            && let Err(error) = self.write_attempt(attempt, end)
        {
            self.has_failed = true;
            print_status(&format!("cannot write the job log, so it ends here: {error}"));
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    fn open_path(path: &Path, always_appends: bool, prefix: &str) -> io::Result<Self> {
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
        let is_csv = path.extension().is_some_and(|it| it.eq_ignore_ascii_case("csv"));
        let format = if is_csv { Format::Csv } else { Format::Tabs };
        let mut log = Self {
            file,
            format,
            batch: format.cell(prefix),
            missing_ending: "",
            has_failed: false,
        };

        let metadata = log.file.metadata()?;
        let mut appends = always_appends;
        if !is_own_output && metadata.is_file() {
            let earlier = EarlierLog::read(path, format)?;
            appends = always_appends || earlier.is_resumed_by(&log.batch)?;
            if appends {
                log.missing_ending = earlier.missing_ending();
            } else {
                log.file.set_len(0)?;
            }
        }

        if !appends || metadata.len() == 0 {
            let mut heading = HEADING.map(str::to_owned);
            if is_csv {
                heading[0].insert_str(0, BYTE_ORDER_MARK);
            }
            log.write(&heading)?;
        }
        Ok(log)
    }

    fn write_attempt(&mut self, attempt: &Attempt, end: &AttemptEnd) -> io::Result<()> {
        self.write(&[
            self.format.item_cell(&attempt.item),
            self.format.cell(this_host()),
            humantime::format_rfc3339_millis(UNIX_EPOCH + attempt.started.wall).to_string(),
            format!("{:.3}", end.duration.as_secs_f64()),
            attempt.number.to_string(),
            end.exit_code.to_string(),
            self.format.cell(end.problem.as_deref().unwrap_or("succeeded")),
            self.batch.clone(),
        ])
    }

    fn write(&mut self, cells: &[String; HEADING.len()]) -> io::Result<()> {
        let ending = std::mem::take(&mut self.missing_ending);
        let row = format!("{ending}{}\n", cells.join(self.format.separator()));
        // The file may be our stdout, which another program may have made non-blocking.
        Ok(descriptor::write(self.file.as_fd(), row.as_bytes(), None)?)
    }
}

impl JobLog {
    pub(super) fn start(mut file: LogFile) -> io::Result<Self> {
        let (rows, receiver) = mpsc::channel();
        let write_rows = move || {
            for (attempt, end) in receiver {
                file.add(&attempt, &end);
            }
            file
        };
        Ok(Self { rows, thread: thread::Builder::new().spawn(write_rows)? })
    }

    pub(super) fn add(&self, attempt: Attempt, end: AttemptEnd) {
        // This only fails if the thread has panicked.
        let _ = self.rows.send((attempt, end));
    }

    /// Waits until every row is written. Returns whether any was lost.
    pub(super) fn finish(self) -> bool {
        drop(self.rows);
        self.thread.join().map_or(true, |file| file.has_failed())
    }
}
