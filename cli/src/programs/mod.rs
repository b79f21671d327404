//! What we know about other programs, which we recognise by name.
//!
//! [`Program::named`] is the table of names, and [`calls`] finds those programs in a command.

mod getopt;
pub(crate) mod scripts;
pub(crate) mod setsid;

use std::ffi::OsString;

/// A program that needs special treatment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Shell,
    Runner(ScriptRunner),
    /// Replaces itself with the command that it's given.
    Wrapper,
    Setsid,
    Rsync,
    /// Asks a service to do its work, which then continues without it.
    Client,
    /// A [`Client`](Self::Client) if it has one of these arguments.
    ClientWith(&'static [&'static str]),
    /// A [`Client`](Self::Client) unless it has one of these arguments.
    ClientWithout(&'static [&'static str]),
}

/// A program that passes some of its arguments to a shell, as a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScriptRunner {
    Su,
    Runuser,
    Flock,
    Script,
    Ssh,
}

const SHELLS: [&str; 12] =
    ["sh", "ash", "bash", "csh", "dash", "fish", "ksh", "mksh", "rbash", "tcsh", "yash", "zsh"];

impl Program {
    /// Returns the program that `word` names. The word may be a path.
    pub(crate) fn named(word: &str) -> Option<Self> {
        let is_in_version = |it: char| it.is_ascii_digit() || it == '.' || it == '-';
        Some(match word.rsplit('/').next()? {
            // As in `ksh93` or `zsh-5.9`.
            name if SHELLS.contains(&name.trim_end_matches(is_in_version)) => Self::Shell,
            "su" => Self::Runner(ScriptRunner::Su),
            "runuser" => Self::Runner(ScriptRunner::Runuser),
            "flock" => Self::Runner(ScriptRunner::Flock),
            // `./script` is a common name for the user's own program.
            "script" if word != "./script" => Self::Runner(ScriptRunner::Script),
            "ssh" => Self::Runner(ScriptRunner::Ssh),

            "chrt" | "env" | "ionice" | "nice" | "nohup" | "prlimit" | "setpriv" | "stdbuf"
            | "taskset" => Self::Wrapper,
            "setsid" => Self::Setsid,
            "rsync" => Self::Rsync,

            // These subcommands, including `compose up`, start work in a container. Others, such as
            // `docker ps`, shouldn't cause a warning or prevent a pause.
            "docker" | "docker-compose" | "nerdctl" => {
                Self::ClientWith(&["run", "exec", "start", "up"])
            }
            "kubectl" => Self::ClientWith(&["run", "exec"]),
            // With `--scope`, `systemd-run` runs the command itself.
            "systemd-run" => Self::ClientWithout(&["--scope"]),
            // The rest are batch scheduler clients, starting with Slurm.
            "srun" | "sbatch" | "salloc" => Self::Client,
            // PBS, Grid Engine and Cray's launcher.
            "qsub" | "qrsh" | "qlogin" | "pbsdsh" | "aprun" => Self::Client,
            // LSF.
            "bsub" | "bwait" | "blaunch" | "lsrun" | "jsrun" => Self::Client,
            // HTCondor and OAR.
            "condor_submit" | "condor_run" | "condor_wait" | "oarsub" => Self::Client,
            // Flux. `flux run` becomes `flux-job attach` while it waits.
            "flux" => Self::ClientWith(&["run", "submit", "bulksubmit", "batch", "alloc", "exec"]),
            "flux-job" => Self::ClientWith(&["attach"]),
            _ => return None,
        })
    }
}

/// Calls `look` with the words of `command` as text.
pub(crate) fn with_words<T>(command: &[OsString], look: impl FnOnce(&[&str]) -> T) -> T {
    let words: Vec<_> = command.iter().map(|word| word.to_string_lossy()).collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    look(&words)
}

/// A known program that a command may start.
struct Call<'a> {
    program: Program,
    arguments: &'a [&'a str],
    /// Whether it runs in the command's own process, because only wrappers precede it.
    is_direct: bool,
}

/// Returns the known programs in `command`, from left to right.
///
/// Any word may name one, because programs that we don't know, such as `sudo`, may start it.
fn calls<'a>(command: &'a [&'a str]) -> impl Iterator<Item = Call<'a>> {
    let wrapped = command.iter().take_while(|word| is_part_of_wrapper(word)).count();
    command.iter().enumerate().filter_map(move |(position, word)| {
        let program = Program::named(word)?;
        if matches!(program, Program::Runner(_)) && is_remote_shell_of_rsync(&command[..position]) {
            return None;
        }
        Some(Call { program, arguments: &command[position + 1..], is_direct: position == wrapped })
    })
}

/// Whether `word` is a wrapper, or looks like one's option, number or variable.
fn is_part_of_wrapper(word: &str) -> bool {
    Program::named(word) == Some(Program::Wrapper)
        || word.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        || word.contains('=')
}

/// Whether the word that follows `before` is the `ssh` of `rsync -e ssh`. The words after that are
/// rsync's own arguments.
fn is_remote_shell_of_rsync(before: &[&str]) -> bool {
    let [earlier @ .., option] = before else { return false };
    let is_short_option = option.starts_with('-') && !option.starts_with("--");
    let names_shell = *option == "--rsh" || (is_short_option && option.ends_with('e'));
    names_shell && earlier.iter().any(|word| Program::named(word) == Some(Program::Rsync))
}
