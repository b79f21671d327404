//! Finds the places in a command where a shell would execute the item as code.
//!
//! Each function takes the command with [`PLACEHOLDER`] in place of the item.

use crate::programs::getopt::{Arguments, Syntax};
use crate::programs::{Program, ScriptRunner, calls};

/// Replaced by the item in the command line of `each`, as in `find -exec` and GNU parallel.
pub(crate) const PLACEHOLDER: &str = "{}";

/// The options of util-linux 2.38 and OpenSSH 9 that take a value. `runuser` has those of `su`.
const SU: Syntax = Syntax {
    short: "cgGsuw",
    long: &[
        "command",
        "group",
        "session-command",
        "shell",
        "supp-group",
        "user",
        "whitelist-environment",
    ],
};
const FLOCK: Syntax =
    Syntax { short: "cEw", long: &["command", "conflict-exit-code", "timeout", "wait"] };
const SCRIPT: Syntax = Syntax {
    short: "BcEImoOT",
    long: &[
        "command",
        "echo",
        "log-in",
        "log-io",
        "log-out",
        "log-timing",
        "logging-format",
        "output-limit",
    ],
};
const SSH: Syntax = Syntax { short: "bBcDeEFiIJlLmoOpPQRSwW", long: &[] };

impl ScriptRunner {
    /// Returns the first program in `command` whose script contains the item.
    pub(crate) fn find(command: &[&str]) -> Option<Self> {
        calls(command).find_map(|call| {
            let Program::Runner(runner) = call.program else { return None };
            let scripts = runner.scripts(call.arguments);
            scripts.iter().any(|script| script.contains(PLACEHOLDER)).then_some(runner)
        })
    }

    /// Says why an item that needs quoting isn't run.
    pub(crate) fn refusal(self) -> String {
        let place = match self {
            Self::Su => "the script of su",
            Self::Runuser => "the script of runuser",
            Self::Flock => "the script of flock",
            Self::Script => "the script of `script`",
            Self::Ssh => "the remote command of ssh",
        };
        format!("not run, because the item needs quoting in {place}")
    }

    /// Says how to pass any item safely. `LEASELOCK_ITEM` reaches neither a login shell nor another
    /// host, and a script that found it empty could do harm.
    pub(crate) fn hint(self) -> &'static str {
        match self {
            Self::Su => r#"pass the item as an argument, as in su USER -c 'CMD "$1"' -- sh {}"#,
            Self::Runuser => "pass the item as an argument, as in runuser -u USER -- CMD {}",
            Self::Flock => "pass the item as an argument, as in flock FILE CMD {}",
            // Without a `{}`, we would append the item, and `script` would overwrite that file.
            Self::Script => {
                r#"pass the item in a variable, as in env ITEM={} script -ec 'CMD "$ITEM"'"#
            }
            Self::Ssh => {
                r#"send the item through stdin, as in sh -c 'printf "%s\0" "$LEASELOCK_ITEM" | ssh HOST xargs -0 CMD'"#
            }
        }
    }

    /// Returns the parts of this program's `arguments` that a shell executes.
    fn scripts<'a>(self, arguments: &'a [&'a str]) -> Vec<&'a str> {
        match self {
            Self::Su | Self::Runuser => scripts_of_su(arguments),
            Self::Flock => scripts_of_flock(arguments),
            Self::Script => {
                let mut arguments = Arguments::new(arguments, &SCRIPT);
                while arguments.next_operand().is_some() {}
                arguments.values_of(&["c", "command"])
            }
            Self::Ssh => {
                let SshScripts { remote_command, settings } = scripts_of_ssh(arguments);
                [remote_command, settings].concat()
            }
        }
    }
}

/// Whether the item would become part of an `sh -c` script.
pub(crate) fn is_item_in_script_of_shell(command: &[&str]) -> bool {
    let shells = calls(command).filter(|call| call.program == Program::Shell);
    let mut scripts = shells.filter_map(|call| script_among(call.arguments));
    scripts.any(|script| script.contains(PLACEHOLDER))
}

/// Whether the item would become part of a setting such as `ProxyCommand`, in which ssh expands
/// tokens such as `%h`.
pub(crate) fn is_item_in_setting_of_ssh(command: &[&str]) -> bool {
    let ssh = calls(command).filter(|call| call.program == Program::Runner(ScriptRunner::Ssh));
    let mut settings = ssh.flat_map(|call| scripts_of_ssh(call.arguments).settings);
    settings.any(|setting| setting.contains(PLACEHOLDER))
}

fn scripts_of_su<'a>(arguments: &'a [&'a str]) -> Vec<&'a str> {
    let mut arguments = Arguments::new(arguments, &SU);
    let operands: Vec<_> = std::iter::from_fn(|| arguments.next_operand()).collect();

    // `runuser -u USER` starts its program without a shell.
    if !arguments.values_of(&["u", "user"]).is_empty() {
        return Vec::new();
    }
    let mut scripts = arguments.values_of(&["c", "command", "session-command"]);
    // The shell gets the operands after the user, as in `su - USER -- -c SCRIPT`.
    if let ["-", _user, for_shell @ ..] | [_user, for_shell @ ..] = operands.as_slice() {
        scripts.extend(script_among(for_shell));
    }
    scripts
}

/// flock takes its `-c` after the file, even if `--` has ended its other options. If a program
/// follows the file, the remaining options belong to that program.
fn scripts_of_flock<'a>(arguments: &'a [&'a str]) -> Vec<&'a str> {
    let mut before_file = Arguments::new(arguments, &FLOCK);
    let _file = before_file.next_operand();
    let mut after_file = Arguments::new(before_file.rest(), &FLOCK);
    let _program = after_file.next_operand();

    let names = ["c", "command"];
    [before_file.values_of(&names), after_file.values_of(&names)].concat()
}

/// The arguments of ssh that a shell executes.
struct SshScripts<'a> {
    remote_command: Vec<&'a str>,
    /// `RemoteCommand`, `ProxyCommand` and the like.
    settings: Vec<&'a str>,
}

/// ssh accepts options on both sides of the destination. It joins all the words after them with
/// spaces, and without quoting, to form the remote command.
fn scripts_of_ssh<'a>(arguments: &'a [&'a str]) -> SshScripts<'a> {
    let mut arguments = Arguments::new(arguments, &SSH);
    let _destination = arguments.next_operand();
    let mut remote_command = Vec::from_iter(arguments.next_operand());
    remote_command.extend(arguments.rest());

    let mut settings = arguments.values_of(&["o"]);
    settings.retain(|setting| {
        let name = setting.split(['=', ' ', '\t']).next().unwrap_or_default();
        name.to_ascii_lowercase().ends_with("command")
    });
    SshScripts { remote_command, settings }
}

/// Finds the inline script in a shell's `arguments`.
///
/// The script is the first operand, provided that an earlier option contains `c`. Otherwise that
/// operand is a script file, and any later options belong to it.
fn script_among<'a>(arguments: &[&'a str]) -> Option<&'a str> {
    let mut has_script = false;
    let mut arguments = arguments.iter().copied();
    let operand = loop {
        let argument = arguments.next()?;
        match argument {
            "-" | "--" => break arguments.next()?,
            // These two forms are specific to fish.
            "--command" => has_script = true,
            _ if argument.starts_with("--command=") => return Some(argument),
            "--init-file" | "--rcfile" => {
                arguments.next();
            }
            _ if argument.starts_with("--") => {}
            _ if argument.starts_with(['-', '+']) => {
                has_script |= argument.contains('c');
                // `-o` and `-O` each consume the next word, as in `-euo pipefail`.
                for _ in argument.matches(['o', 'O']) {
                    arguments.next();
                }
            }
            _ => break argument,
        }
    };
    has_script.then_some(operand)
}

#[cfg(test)]
mod tests {
    use super::ScriptRunner::{Flock, Runuser, Script, Ssh, Su};
    use super::*;

    fn find(line: &str) -> Option<ScriptRunner> {
        ScriptRunner::find(&Vec::from_iter(line.split(' ')))
    }

    #[test]
    fn item_in_a_script_is_found_in_every_spelling() {
        for (runner, line) in [
            (Su, "su -c x{}"),
            (Su, "su - ana -c x{}"),
            (Su, "su -lc x{} ana"),
            (Su, "su -cx{} ana"),
            (Su, "su --command x{} ana"),
            (Su, "su ana --command=x{}"),
            (Su, "su --comm x{}"),
            (Su, "su --session-command x{}"),
            (Su, "su -g -u ana --session-command=x{}"),
            (Su, "su ana -- -c x{}"),
            (Su, "su - ana -- -ec x{}"),
            (Su, "sudo -u root env A=1 /bin/su ana -c x{}"),
            (Runuser, "/usr/sbin/runuser -l ana -c x{}"),
            (Flock, "flock file -c x{}"),
            (Flock, "nice flock -n -w 5 -E9 file --command x{}"),
            (Flock, "flock --timeout 5 --verbose -- file -c x{}"),
            (Flock, "runuser -u ana -- flock file -c x{}"),
            (Script, "script -qec x{} /dev/null"),
            (Script, "timeout 5 /usr/bin/script log -T times --command=x{}"),
            (Ssh, "ssh host {}"),
            (Ssh, "ssh host rm -f {}"),
            (Ssh, "ssh {} grep -i {} file"),
            (Ssh, "ssh -tp 22 -oBatchMode=yes -i key host -l ana x{}"),
            (Ssh, "ssh host -- -p {}"),
            (Ssh, "ssh -- host -p {}"),
            (Ssh, "ssh host sh -c script sh {}"),
            (Ssh, "ssh -o RemoteCommand=x{} host"),
            (Ssh, "ssh -oproxycommand=x{} host uptime"),
            (Ssh, "sshpass -e ssh host x{}"),
            (Ssh, "flock file /usr/bin/ssh host rsync -a {} there"),
        ] {
            assert_eq!(find(line), Some(runner), "{line}");
        }
    }

    #[test]
    fn item_that_stays_an_argument_is_no_code() {
        for line in [
            "grep -c {} file",
            "su -c script {}",
            "su -g {} ana -c script",
            "su ana -c script -- sh {}",
            "su ana load.sh {}",
            "runuser -u ana -- grep -c {} file",
            "runuser --user=ana -- nice -c {}",
            "flock {} -c script",
            "flock file -c script {}",
            "flock -w 5 file grep -c {} file",
            "script -c script {}",
            "script -O {} -c script",
            "./script -c {}",
            "ssh {}",
            "ssh {} uptime",
            "ssh -p 22 -c aes128-ctr ana@{} uptime",
            "ssh -vi {} host uptime",
            "ssh host -l {} uptime",
            "ssh -o HostName={} host uptime",
            "ssh-keygen -l -f {}",
            "rsync -avze ssh host:{} in/{}",
            "nice rsync --rsh ssh -a in/ {}",
        ] {
            assert_eq!(find(line), None, "{line}");
        }
    }

    #[test]
    fn only_the_script_of_a_shell_is_code() {
        let is_code = |line: &str| is_item_in_script_of_shell(&Vec::from_iter(line.split(' ')));
        for line in [
            "sh -c {}",
            "nice /bin/bash -ec -- x{}",
            "bash -euo pipefail -c x{}",
            "bash -c -o pipefail +O extglob x{}",
            "bash --norc --rcfile file -lc x{}",
            "bash wrapper.sh sh -c x{}",
            "fish --command=x{}",
            "/bin/ksh93 -c x{}",
            "zsh-5.9 -c x{}",
        ] {
            assert!(is_code(line), "{line}");
        }
        for line in [
            "sh -c script",
            "sh -c script sh {}",
            "bash -euo pipefail -c script bash {}",
            "bash load.sh -c {}",
            "bash -o noclobber {}",
            "bash --norc -- -c {}",
            "wc -c {}",
            "sha256 -c {}",
        ] {
            assert!(!is_code(line), "{line}");
        }
    }
}
