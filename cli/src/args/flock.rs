//! Translates a command line that was written for `flock` from util-linux.
//!
//! Many users come with a line from a crontab, and only replace the word `flock`. We do not run such
//! a line, because some of its words mean something else here: a name is no file, and `--exclusive`
//! makes a read-write lock. We refuse it, and show the line that does what the user wants.

use std::time::Duration;

use clap::Command;

use crate::args::values::quoted;

use crate::output::exit::{self, CliError};
use crate::output::format;

/// Where lock files usually are. Such a directory says nothing about the job.
const LOCK_DIRECTORIES: [&str; 7] =
    ["/var/run/lock/", "/run/lock/", "/var/lock/", "/var/run/", "/run/", "/var/tmp/", "/tmp/"];

/// The refusal of `words`, the whole command line, if they make sense only to `flock`. `cli` tells
/// which options are our own.
pub(super) fn refusal(words: &[String], cli: &Command) -> Option<CliError> {
    let line = FlockLine::parse(words.get(1..)?, cli)?;
    let error = CliError::new(exit::USAGE, "this looks like a line for flock");
    Some(error.hint(format::printable(&line.translation()?)))
}

/// Whether `name` is meant as the path of a file. No lock can have such a name.
pub(super) fn is_path(name: &str) -> bool {
    ["/", "./", "../"].iter().any(|start| name.starts_with(start))
}

/// What a command line means to `flock`.
#[derive(Debug, Default)]
struct FlockLine {
    /// Whether it has anything that `leaselock run` refuses and `flock` accepts.
    is_foreign: bool,
    /// Whether it also has options of leaselock. We do not repeat them, as they may contain secrets.
    has_own_options: bool,
    shared: bool,
    no_wait: bool,
    wait: Option<Duration>,
    conflict_exit_code: Option<String>,
    /// A path, a name, or the number of a file descriptor.
    file: Option<String>,
    command: Vec<String>,
}

impl FlockLine {
    /// Returns `None` if `flock` would not understand `words` either.
    fn parse(words: &[String], cli: &Command) -> Option<Self> {
        let mut line = Self::default();
        let mut words = words.iter().map(String::as_str);
        let mut has_subcommand = false;

        while let Some(word) = words.next() {
            if word == "--" {
                // `flock` takes it before the file, and leaselock after the name.
                if line.file.is_none() {
                    line.file = Some(words.next()?.to_owned());
                }
                line.command.extend(words.by_ref().map(str::to_owned));
            } else if let Some(option) = word.strip_prefix("--") {
                line.take_long_option(option, &mut words, cli)?;
            } else if let Some(letters) = word.strip_prefix('-') {
                line.take_short_options(letters, &mut words)?;
            } else if line.file.is_some() {
                line.command.extend([word].into_iter().chain(words.by_ref()).map(str::to_owned));
                // The words before it may be further names of locks, and not the command.
                if line.command.iter().any(|word| word == "--") {
                    return None;
                }
            } else if !has_subcommand && matches!(word, "run" | "flock") {
                has_subcommand = true;
                line.is_foreign |= word == "flock";
            } else if has_subcommand || is_path(word) {
                line.file = Some(word.to_owned());
            } else {
                // Another subcommand, or a mistyped one.
                return None;
            }
        }
        Some(line)
    }

    /// Takes `--option`, `--option=value` or `--option value`, without the dashes.
    fn take_long_option<'w>(
        &mut self,
        option: &'w str,
        words: &mut impl Iterator<Item = &'w str>,
        cli: &Command,
    ) -> Option<()> {
        let (name, joined) = match option.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (option, None),
        };
        let mut value = || joined.or_else(|| words.next());

        match name {
            "shared" => self.shared = true,
            // In `flock` this is the default, which is a plain lock.
            "exclusive" | "verbose" => {}
            "no-wait" => self.no_wait = true,
            "nb" | "nonblock" | "nonblocking" => {
                self.no_wait = true;
                self.is_foreign = true;
            }
            "wait" | "timeout" => self.take_wait(value()?)?,
            "conflict-exit-code" => self.conflict_exit_code = Some(value()?.to_owned()),
            "command" => self.take_shell_command(value()?),
            // These concern the file descriptor, and leaselock has none.
            "close" | "no-fork" | "fcntl" | "unlock" => self.is_foreign = true,
            _ => {
                if own_option_takes_value(name, cli)? {
                    value()?;
                }
                self.has_own_options = true;
            }
        }
        Some(())
    }

    /// Takes letters such as `xn` or `w10`. The value of an option is the rest, or else the next word.
    fn take_short_options<'w>(
        &mut self,
        letters: &'w str,
        words: &mut impl Iterator<Item = &'w str>,
    ) -> Option<()> {
        let mut rest = letters.chars();
        while let Some(letter) = rest.next() {
            let joined = rest.as_str();
            let mut value = || if joined.is_empty() { words.next() } else { Some(joined) };
            match letter {
                'n' => self.no_wait = true,
                's' => {
                    self.shared = true;
                    self.is_foreign = true;
                }
                'x' | 'e' | 'o' | 'F' | 'u' => self.is_foreign = true,
                'q' | 'v' => self.has_own_options = true,
                'w' => return self.take_wait(value()?),
                'E' => {
                    self.conflict_exit_code = Some(value()?.to_owned());
                    break;
                }
                'c' => {
                    self.take_shell_command(value()?);
                    break;
                }
                _ => return None,
            }
        }
        Some(())
    }

    /// Takes a duration, or a bare number of seconds, which may have a fraction.
    fn take_wait(&mut self, value: &str) -> Option<()> {
        let wait = match value.parse::<f64>() {
            Ok(seconds) => {
                self.is_foreign = true;
                Duration::try_from_secs_f64(seconds).ok()?
            }
            Err(_) => humantime::parse_duration(value).ok()?,
        };
        self.no_wait |= wait.is_zero();
        self.wait = Some(wait);
        Some(())
    }

    fn take_shell_command(&mut self, script: &str) {
        self.command = ["sh", "-c", script].map(str::to_owned).into();
        self.is_foreign = true;
    }

    /// What to write instead. `None` if nothing in the line points to `flock`.
    fn translation(&self) -> Option<String> {
        let file = self.file.as_deref()?;
        if self.command.is_empty() {
            let is_descriptor = file.parse::<u16>().is_ok();
            return is_descriptor.then(|| {
                "leaselock locks no file descriptors: move the commands into a script, and write \
                 `leaselock run NAME -- ./script`, or see `leaselock acquire --help`"
                    .to_owned()
            });
        }
        if !self.is_foreign && !is_path(file) {
            return None;
        }

        let mut words = vec!["leaselock run".to_owned()];
        if self.has_own_options {
            words.push("…".to_owned());
        }
        if self.shared {
            words.push("--shared".to_owned());
        }
        if self.no_wait {
            words.push("-n".to_owned());
        } else if let Some(wait) = self.wait {
            let wait = humantime::format_duration(wait).to_string();
            words.push(format!("-w {}", wait.replace(' ', "")));
        }
        // A script may test for the code 1, with which `flock` reports a busy lock.
        if self.no_wait || self.wait.is_some() {
            let code = self.conflict_exit_code.as_deref().unwrap_or("1");
            words.push(format!("-E {}", quoted(code)));
        }
        words.extend([quoted(&name_of(file)), "--".to_owned()]);
        words.extend(self.command.iter().map(|word| quoted(word)));

        let mut hint = format!("write `{}`", words.join(" "));
        if self.shared {
            hint.push_str(", and give --exclusive to the commands that need this lock alone");
        }
        Some(hint)
    }
}

/// Whether the option `--name` of `leaselock run` takes a value. `None` if there is no such option,
/// or if the translation would be wrong with it: the path of a file that is used as the key of some
/// work has to be escaped, and not shortened.
fn own_option_takes_value(name: &str, cli: &Command) -> Option<bool> {
    if name.starts_with("once") {
        return None;
    }
    let mut options = cli.get_arguments().chain(cli.find_subcommand("run")?.get_arguments());
    let option = options.find(|option| option.get_long() == Some(name))?;
    Some(option.get_action().takes_values())
}

/// A lock's name for `file`. It keeps all unusual directories, so that different files stay
/// different locks.
fn name_of(file: &str) -> String {
    if !is_path(file) {
        return file.to_owned();
    }
    let path = LOCK_DIRECTORIES.iter().find_map(|directory| file.strip_prefix(directory));
    let parts = path.unwrap_or(file).split('/');
    let parts = parts.map(|part| part.trim_end_matches(".lock").trim_matches('.'));
    let name = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
    if name.is_empty() { "NAME".to_owned() } else { name }
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn translation(line: &str) -> Option<String> {
        let words: Vec<_> = line.split(' ').map(|word| word.replace('_', " ")).collect();
        let option = |name: &'static str| Arg::new(name).long(name);
        let run = Command::new("run").args([option("ttl"), option("once")]);
        let cli = Command::new("leaselock").arg(option("store")).subcommand(run);
        FlockLine::parse(&words, &cli)?.translation()
    }

    #[test]
    fn every_option_of_flock_is_translated() {
        for (line, expected) in [
            ("run -n /run/job.lock -- job", "-n -E 1 job -- job"),
            ("run -xn /var/lock/a/job.lock job -x", "-n -E 1 a/job -- job -x"),
            ("run -n /tmp/.job.lock -c a_&&_b", "-n -E 1 job -- sh -c 'a && b'"),
            ("run job --command=it's", r"job -- sh -c 'it'\''s'"),
            ("run -w 90 job job", "-w 1m30s -E 1 job -- job"),
            ("run -ew0.5 -E0 job job", "-w 500ms -E 0 job -- job"),
            ("run --timeout=0 --conflict-exit-code 9 job job", "-n -E 9 job -- job"),
            ("run --nonblock --exclusive --verbose job job", "-n -E 1 job -- job"),
            ("run -oF --close --no-fork --fcntl job job", "job -- job"),
            ("run -- /home/ana/job.sh job", "home/ana/job.sh -- job"),
            ("run /var/lock/ job", "NAME -- job"),
            ("flock job job", "job -- job"),
            ("--nb ./job.lock job", "-n -E 1 job -- job"),
            ("-q --store s3://b?secret run --ttl=5s -x job job", "… job -- job"),
        ] {
            let expected = format!("write `leaselock run {expected}`");
            assert_eq!(translation(line), Some(expected), "{line}");
        }
    }

    #[test]
    fn reader_is_told_what_the_writers_need() {
        let hint = translation("run -s /run/repo.lock job").unwrap();
        assert!(hint.contains("run --shared repo -- job`, and give --exclusive"), "{hint}");
    }

    #[test]
    fn file_descriptor_leads_to_a_script() {
        for line in ["run -n 9", "run -u 200", "flock -x 200"] {
            assert!(translation(line).unwrap().contains("no file descriptors"), "{line}");
        }
    }

    #[test]
    fn other_mistakes_are_not_blamed_on_flock() {
        for line in [
            "run -n job sh -c true",
            "run --tll 5s /run/job.lock job",
            "run -w soon /run/job.lock job",
            "run --once /data/a.csv -- job",
            "run /a /b -- job",
            "show -x /run/job.lock job",
            "run -x",
        ] {
            assert_eq!(translation(line), None, "{line}");
        }
    }
}
