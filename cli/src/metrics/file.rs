//! A file of counters in the text format of Prometheus, which several processes share.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{self, Path};

use rustix::fs::{FlockOperation, flock};
use tempfile::NamedTempFile;

/// Values by their series: `name{labels}`.
pub(super) type Samples = BTreeMap<String, f64>;

/// Adds the increase from `before` to `now`. A reader sees the old file or the new one.
pub(super) fn add_increase(path: &Path, before: &Samples, now: &Samples) -> io::Result<()> {
    let path = path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    // A lock on the file would not outlast its replacement.
    let locked = File::open(directory)?;
    flock(&locked, FlockOperation::LockExclusive)?;
    let mut samples = match fs::symlink_metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Samples::new(),
        Ok(found) if !found.is_file() => return Err(io::Error::other("it is no regular file")),
        _ => parse(&fs::read_to_string(&path)?)
            .ok_or_else(|| io::Error::other("it has other content"))?,
    };
    for (series, value) in now {
        *samples.entry(series.clone()).or_default() += value - before.get(series).unwrap_or(&0.0);
    }
    // The exporter ignores the draft, whose name does not end in `.prom`. It runs as another user.
    let mut draft = NamedTempFile::new_in(directory)?;
    draft.as_file().set_permissions(Permissions::from_mode(0o644))?;
    draft.write_all(format(&samples).as_bytes())?;
    draft.persist(&path)?;
    Ok(())
}

fn parse(text: &str) -> Option<Samples> {
    let sample = |line: &str| {
        let (series, value) = line.rsplit_once(' ').filter(|_| line.starts_with("leaselock_"))?;
        Some((series.to_owned(), value.parse().ok()?))
    };
    let is_header = |line: &str| line.starts_with("# HELP ") || line.starts_with("# TYPE ");
    text.lines().filter(|line| !line.is_empty() && !is_header(line)).map(sample).collect()
}

fn format(samples: &Samples) -> String {
    let (mut text, mut last) = (String::new(), "");
    for (series, value) in samples {
        let name = series.split('{').next().unwrap_or_default();
        if std::mem::replace(&mut last, name) != name {
            // Without a help text, the exporter refuses a metric that two files have.
            text += &format!("# HELP {name} From leaselock --metrics.\n# TYPE {name} counter\n");
        }
        text += &format!("{series} {value}\n");
    }
    text
}
