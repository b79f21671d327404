//! Better error messages and hints for command lines that clap rejects.

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{Cli, Command, quoted, words};
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};

const HOW_TO_RUN: &str = "write `leaselock run LOCK -- CMD`";

/// Returns a replacement for clap's error, if that would be misleading. For example, clap suggests
/// putting `--` before any unknown option, which would turn the option into the command to run.
pub(crate) fn explain(error: &clap::Error) -> Option<CliError> {
    // clap reports `--help` and `--version` as errors too.
    if !error.use_stderr() {
        return None;
    }
    let words = words();

    // If the `--` is missing, the command's words are parsed as lock names and options. clap would
    // then report a missing command, or suggest a `--` before the command's first option.
    if matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument)
        && let Some(line) = with_missing_dashes(&words)
    {
        // What we take for the command may include a store URL, with its secrets.
        let line = format::printable(&redact::redact(&line));
        let message = format!("put `--` before the command: {line}");
        return Some(CliError::new(exit::USAGE, message));
    }

    let (what, unknown) = match error.kind() {
        ErrorKind::UnknownArgument => ("option", error.get(ContextKind::InvalidArg)?.to_string()),
        ErrorKind::InvalidSubcommand => {
            ("command", error.get(ContextKind::InvalidSubcommand)?.to_string())
        }
        _ => return None,
    };
    // In an argument list, as in YAML, people put an option and its value in one element. clap
    // would echo the value, which may contain a secret.
    if let Some((option, _value)) = unknown.split_once(' ')
        && option.starts_with("--")
    {
        let message = format!("unexpected argument '{option} …'");
        let hint = "pass an option and its value as two arguments, or join them with =";
        return Some(CliError::new(exit::USAGE, message).hint(hint));
    }
    // The argument may be a store URL or a secret whose option name was left out. clap would echo
    // it.
    let shown = redact::shown_url(&unknown);
    if shown != unknown && !unknown.starts_with('-') {
        let message = format!("unexpected argument '{shown}'");
        return Some(CliError::new(exit::USAGE, message).hint("see `leaselock --help`"));
    }
    // clap also reports an extra positional argument, as in `show a logs`, as unknown. Our hints
    // don't apply to those.
    if error.kind() == ErrorKind::UnknownArgument && !unknown.starts_with('-') {
        return None;
    }
    // In `leaselock backup -- ./job`, the unknown word is the lock.
    let lacks_run = error.kind() == ErrorKind::InvalidSubcommand
        && words.iter().any(|word| word == "--")
        && likely_subcommands(error).is_empty();
    let hint = hint_for_unknown(&unknown).or(lacks_run.then_some(HOW_TO_RUN))?;
    Some(CliError::new(exit::USAGE, format!("there is no {what} {unknown}")).hint(hint))
}

/// Removes clap's suggestions for an unknown word, unless they're very likely to be right. clap
/// offers anything with similar letters, such as `--once` for `--force`, or `break` for `backup`.
pub(crate) fn remove_misleading_tips(error: &mut clap::Error) {
    let likely = likely_subcommands(error);
    error.remove(ContextKind::SuggestedSubcommand);
    if !likely.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(likely));
    }

    if error.kind() != ErrorKind::UnknownArgument {
        return;
    }
    let text_of = |kind| error.get(kind).map(ToString::to_string);
    let typed = text_of(ContextKind::InvalidArg).unwrap_or_default();
    let takes_any_text =
        text_of(ContextKind::Usage).is_some_and(|usage| usage.contains("leaselock escape "));

    if text_of(ContextKind::SuggestedArg).is_some_and(|similar| !is_slip(&typed, &similar)) {
        error.remove(ContextKind::SuggestedArg);
        // The usage line includes the suggestion too.
        error.remove(ContextKind::Usage);
    }

    // clap has two other tips: that a subcommand has a similar option, and to put `--` before the
    // option. The latter would turn the option into a name or a command.
    if !takes_any_text
        && let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested)
    {
        tips.retain(|tip| tip.to_string().ends_with(&format!(" {typed}' exists")));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
}

/// Whether the user typed `leaselock unlock` or `leaselock release LOCK`, probably meaning `break`.
/// Both fail: `unlock` doesn't exist, and `release` needs `--holder` or `--handle`.
pub(crate) fn tries_to_free_a_lock(error: &clap::Error) -> bool {
    let text = error.to_string();
    match error.kind() {
        // clap quotes the unknown word, so this also matches `force-unlock`.
        ErrorKind::InvalidSubcommand => text.contains("unlock'"),
        // The message includes the subcommand's usage, so we can tell whether it was `release`. A
        // typical unknown argument is `--force`.
        ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument => {
            text.contains("leaselock release ")
        }
        // Other errors, and `--help`, don't reveal what the user wanted.
        _ => false,
    }
}

/// Returns the corrected command line if the only problem with `words` is a missing `--` before the
/// command. leaselock's own options are omitted from the result, since they may contain secrets.
pub(super) fn with_missing_dashes(words: &[String]) -> Option<String> {
    if words.iter().any(|word| word == "--") {
        return None;
    }

    // Only clap knows which words are option values, so try parsing with `--` at each position. The
    // first position that parses is correct in the usual case of a single lock.
    let is_start_of_command = |&place: &usize| {
        let mut line = words.to_vec();
        line.insert(place, "--".to_owned());
        let Ok(cli) = Cli::try_parse_from(line) else { return false };
        matches!(cli.command, Command::Run(_) | Command::Elect(_) | Command::Each(_))
            && !words[place].starts_with('-')
    };
    let (ours, command) = words.split_at((1..words.len()).find(is_start_of_command)?);

    let ours = match ours {
        [_, subcommand, lock] => format!("{subcommand} {}", quoted(lock)),
        _ => "…".to_owned(),
    };
    let command: Vec<_> = command.iter().map(|word| quoted(word)).collect();
    Some(format!("leaselock {ours} -- {}", command.join(" ")))
}

/// Returns those of clap's suggestions for an unknown subcommand that the user probably meant.
fn likely_subcommands(error: &clap::Error) -> Vec<String> {
    let Some(ContextValue::Strings(similar)) = error.get(ContextKind::SuggestedSubcommand) else {
        return Vec::new();
    };
    let typed = error.get(ContextKind::InvalidSubcommand).map_or_default(ToString::to_string);
    similar.iter().filter(|name| is_slip(&typed, name)).cloned().collect()
}

/// Whether `typed` is `meant` with one typo, or the start of it.
fn is_slip(typed: &str, meant: &str) -> bool {
    strsim::osa_distance(typed, meant) <= 1 || meant.starts_with(typed)
}

/// Returns our equivalent of a subcommand or option that users know from other tools.
fn hint_for_unknown(unknown: &str) -> Option<&'static str> {
    Some(match unknown {
        "once" | "once-per" | "cron" | "schedule" => {
            "write `leaselock run --once KEY -- CMD`, or --once-per SCHEDULE instead of --once"
        }
        "lock" | "exec" => HOW_TO_RUN,
        "pause" | "unpause" | "resume" => {
            "to pause a job on all hosts, run `leaselock acquire --ttl 8h --handle FILE JOB`, and \
             to resume it, `leaselock release --handle FILE`"
        }
        "log" | "logs" => {
            "`history LOCK` lists the past runs, and `show LOCK` prints what --keep-stderr has kept"
        }
        // A timeout limits the wait in `flock`, but the run time in `timeout`. If we picked one
        // meaning, half of our users would believe they had set a limit that doesn't exist.
        "--timeout" => {
            "--wait limits the wait for a lock, and `run --max-hold` limits how long the \
             command runs"
        }
        "--tz" | "--zone" | "--time-zone" => "--timezone sets the time zone of --once-per",
        "--cron" | "--schedule" => {
            "`run --once-per SCHEDULE` skips a command that has succeeded in this period"
        }
        "--retries" | "--retry" | "--max-retries" | "--attempts" => {
            "--max-attempts limits the attempts of `each`, or of repeated calls of `run --once`"
        }
        "--retry-failed" | "--resume" | "--resume-failed" => {
            "repeat the same `each`, with a higher --max-attempts if it has one"
        }
        "--delay" | "--rate" | "--rate-limit" => {
            "to pace all hosts, run `leaselock run pace/NAME -- sleep 0.2` before each request"
        }
        "--period" => {
            "--once-per sets a schedule; to redo a past period, pass its date to a run without \
             it, as in `leaselock run JOB -- ./job 2027-01-05`"
        }
        "--results" => "`each --tag` labels the output, and `each --joblog FILE` logs each attempt",
        "-P" | "--max-procs" | "--parallel" | "--concurrency" | "--workers" => {
            "`each --jobs N` works on N items at a time, and `run --limit N` admits N holders"
        }
        // Options of the `aws` and `az` CLIs.
        "--region" => "write --store-option aws_region=REGION",
        "--endpoint" | "--endpoint-url" => "on S3, write --store-option aws_endpoint=URL",
        "--account-name" => "write --store-option azure_storage_account_name=NAME",
        "--bucket" | "--container" | "--container-name" => {
            "write --store s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX"
        }
        // Don't suggest --store-option: every user on the host can read a command line.
        "--access-key"
        | "--secret-key"
        | "--account-key"
        | "--sas-token"
        | "--connection-string" => {
            "pass credentials in your cloud's environment variables, such as \
             AWS_SECRET_ACCESS_KEY or AZURE_STORAGE_SAS_TOKEN"
        }
        _ => return None,
    })
}
