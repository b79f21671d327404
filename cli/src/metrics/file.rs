//! A file of counters in the text format of Prometheus, which several processes share.
//!
//! A command is too short-lived to be scraped, so the node exporter reads this file instead. Each
//! process adds what it has counted since its last update: it locks the directory, reads the file,
//! and renames a new one over it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{self, Path};

use tempfile::NamedTempFile;

/// The values of counters by their series, such as `name{lock="a"}`.
pub(super) type Samples = BTreeMap<String, f64>;

/// Whether a metric, or one of its series, is a gauge. Only the names of counters end in `_total`.
pub(super) fn is_gauge(series: &str) -> bool {
    !name_of(series).ends_with("_total")
}

fn name_of(series: &str) -> &str {
    series.split('{').next().unwrap_or_default()
}

/// Adds the increase from `before` to `now` to the counters in the file, and replaces its gauges. A
/// reader sees the old file or the new one. It blocks while another process has the directory locked.
///
/// # Errors
/// The file is then unchanged, so the same increase can be added later.
pub(super) fn add_increase(path: &Path, before: &Samples, now: &Samples) -> io::Result<()> {
    let path = path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);

    // Without a lock, two processes could read the same values, and one increase would be lost.
    let _locked = lock(directory)?;

    // A wrong path must not make us replace something else, such as `/dev/null`, a link, or the
    // metrics of another program.
    let mut samples = match fs::symlink_metadata(&path) {
        // The first process starts the file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Samples::new(),
        Ok(found) if !found.is_file() => return Err(io::Error::other("it is no regular file")),
        // It is a regular file, or else the read fails too and reports why.
        _ => parse(&fs::read_to_string(&path)?)
            .ok_or_else(|| io::Error::other("it has other content"))?,
    };
    for (series, value) in now {
        let sample = samples.entry(series.clone()).or_default();
        if is_gauge(series) {
            *sample = *value;
        } else {
            *sample += value - before.get(series).unwrap_or(&0.0);
        }
    }

    // The exporter ignores the temporary file, whose name does not end in `.prom`. It runs as
    // another user, so the file must be readable for all.
    let mut temporary = NamedTempFile::new_in(directory)?;
    #[cfg(unix)]
    temporary.as_file().set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644))?;
    temporary.write_all(format(&samples).as_bytes())?;
    temporary.persist(&path)?;
    Ok(())
}

/// Locks the directory until the result is dropped. A lock on the file of metrics would not outlast
/// its replacement.
#[cfg(unix)]
fn lock(directory: &Path) -> io::Result<File> {
    use rustix::fs::{FlockOperation, flock};

    let locked = File::open(directory)?;
    flock(&locked, FlockOperation::LockExclusive)?;
    Ok(locked)
}

/// Windows cannot lock a directory. We open an empty file in it instead, in a mode that lets no
/// other process open it meanwhile. The file stays, and the exporter ignores it.
#[cfg(windows)]
fn lock(directory: &Path) -> io::Result<File> {
    use std::os::windows::fs::OpenOptionsExt;

    const ERROR_SHARING_VIOLATION: i32 = 32;
    /// An update is a few file operations, so the other process is soon done.
    const RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(10);

    let path = directory.join("leaselock-metrics.lock");
    loop {
        match File::options().append(true).create(true).share_mode(0).open(&path) {
            Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) => {
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

/// Returns `None` if any line is neither a header nor a sample of one of our metrics. The file is
/// then somebody else's, and we must not rewrite it. Headers are dropped, because `format` writes
/// them anew.
fn parse(text: &str) -> Option<Samples> {
    let sample = |line: &str| {
        if !line.starts_with("leaselock_") {
            return None;
        }
        // A label may contain spaces, but the value cannot.
        let (series, value) = line.rsplit_once(' ')?;
        Some((series.to_owned(), value.parse().ok()?))
    };
    let is_header = |line: &str| line.starts_with("# HELP ") || line.starts_with("# TYPE ");
    text.lines().filter(|line| !line.is_empty() && !is_header(line)).map(sample).collect()
}

/// The whole text of the file: a line for each series, and a header before the first of each
/// metric. The exporter would refuse a file in which a metric has a second header.
fn format(samples: &Samples) -> String {
    let mut text = String::new();
    let mut previous_name = "";
    for (series, value) in samples {
        let name = name_of(series);
        // The series are sorted, so those of one metric follow each other and share a header.
        if name != previous_name {
            previous_name = name;
            let kind = if is_gauge(name) { "gauge" } else { "counter" };
            // Without a help text, the exporter refuses a metric that two files have.
            text += &format!("# HELP {name} From leaselock --metrics.\n# TYPE {name} {kind}\n");
        }
        text += &format!("{series} {value}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_add_their_increases() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("leaselock.prom");
        let at = |value| Samples::from([("leaselock_x_total{lock=\"a b\"}".to_owned(), value)]);

        add_increase(&path, &Samples::new(), &at(2.0)).unwrap();
        add_increase(&path, &at(10.0), &at(11.0)).unwrap();

        assert_eq!(parse(&fs::read_to_string(&path).unwrap()), Some(at(3.0)));
    }

    #[test]
    fn metrics_of_another_program_are_refused() {
        assert_eq!(parse("node_load1 0.5\n"), None);
    }
}
