//! What we tell the user about a command line that clap has refused.

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::{Cli, Command, words};
use crate::output::exit::{self, CliError};
use crate::output::{format, redact};

/// Our own explanation of a line that clap has refused, if clap's would mislead. It suggests to put
/// `--` before any unknown option, which would make that option the command.
pub(crate) fn explain(error: &clap::Error) -> Option<CliError> {
    // clap reports `--help` and `--version` as errors too.
    if !error.use_stderr() {
        return None;
    }
    let words = words();

    // Without the `--`, the command's words pass for locks and options. clap would then ask for a
    // command that is there, or suggest a `--` before its first option.
    if matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument)
        && let Some(line) = with_missing_dashes(&words)
    {
        // A store may stand among the words that we take for the command.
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
    // In a list of arguments, as in YAML, people write an option and its value as one item. clap would
    // quote the value, which may have a secret.
    if let Some((option, _value)) = unknown.split_once(' ')
        && option.starts_with("--")
    {
        let message = format!("unexpected argument '{option} …'");
        let hint = "pass an option and its value as two arguments, or join them with =";
        return Some(CliError::new(exit::USAGE, message).hint(hint));
    }
    // The word may be a store or a secret whose option was forgotten, and clap would quote it.
    let shown = redact::shown_url(&unknown);
    if shown != unknown && !unknown.starts_with('-') {
        let message = format!("unexpected argument '{shown}'");
        return Some(CliError::new(exit::USAGE, message).hint("see `leaselock --help`"));
    }
    // A surplus word, as in `show a logs`, is an unknown argument too.
    if error.kind() == ErrorKind::UnknownArgument && !unknown.starts_with('-') {
        return None;
    }
    let hint = instead_of(&unknown)?;
    Some(CliError::new(exit::USAGE, format!("there is no {what} {unknown}")).hint(hint))
}

/// Removes clap's guesses about an unknown option, unless they are very likely right. It would offer any
/// option with similar letters, such as `--once` for `--force`.
pub(crate) fn remove_misleading_tips(error: &mut clap::Error) {
    if error.kind() != ErrorKind::UnknownArgument {
        return;
    }
    let text_of = |kind| error.get(kind).map(ToString::to_string);
    let typed = text_of(ContextKind::InvalidArg).unwrap_or_default();
    let takes_any_text =
        text_of(ContextKind::Usage).is_some_and(|usage| usage.contains("leaselock escape "));

    if let Some(similar) = text_of(ContextKind::SuggestedArg) {
        let is_typo = strsim::osa_distance(&typed, &similar) <= 1;
        if !is_typo && !similar.starts_with(&typed) {
            error.remove(ContextKind::SuggestedArg);
            // clap has written its guess into the usage too.
            error.remove(ContextKind::Usage);
        }
    }

    // The other tips name a similar option of a subcommand, or advise a `--` before the option, which
    // would turn it into a name or a command.
    if !takes_any_text
        && let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested)
    {
        tips.retain(|tip| tip.to_string().ends_with(&format!(" {typed}' exists")));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
}

/// Whether the user has typed `leaselock unlock` or `leaselock release LOCK`. Both are natural
/// guesses for `break`, but the first does not exist, and the second needs `--holder` or
/// `--handle`.
pub(crate) fn tries_to_free_a_lock(error: &clap::Error) -> bool {
    let text = error.to_string();
    match error.kind() {
        // clap quotes the unknown word, so this also matches `force-unlock`.
        ErrorKind::InvalidSubcommand => text.contains("unlock'"),
        // The message includes the usage of the subcommand, which shows that it was `release`. An
        // unknown argument is, for example, `--force`.
        ErrorKind::MissingRequiredArgument | ErrorKind::UnknownArgument => {
            text.contains("leaselock release ")
        }
        // Other mistakes, and `--help`, say nothing about what the user wanted.
        _ => false,
    }
}

/// The corrected line, if `words` are no valid command line only because they lack the `--` before
/// the command. Our own options are left out of it, since they may contain secrets.
pub(super) fn with_missing_dashes(words: &[String]) -> Option<String> {
    if words.iter().any(|word| word == "--") {
        return None;
    }

    // Only clap knows which words are the values of options, so we let it try each place. The first
    // that works is right for a single lock, which is the usual case.
    let is_start_of_command = |&place: &usize| {
        let mut line = words.to_vec();
        line.insert(place, "--".to_owned());
        let Ok(cli) = Cli::try_parse_from(line) else { return false };
        matches!(cli.command, Command::Run(_) | Command::Elect(_) | Command::Each(_))
            && !words[place].starts_with('-')
    };
    let (ours, command) = words.split_at((1..words.len()).find(is_start_of_command)?);

    let ours = match ours {
        [_, subcommand, lock] => format!("{subcommand} {lock}"),
        _ => "…".to_owned(),
    };
    Some(format!("leaselock {ours} -- {}", command.join(" ")))
}

/// What to write instead of a subcommand or an option that people know from other tools.
fn instead_of(unknown: &str) -> Option<&'static str> {
    Some(match unknown {
        "once" | "once-per" | "cron" | "schedule" => {
            "write `leaselock run --once KEY -- CMD`, or --once-per SCHEDULE instead of --once"
        }
        "lock" | "exec" => "write `leaselock run LOCK -- CMD`",
        "log" | "logs" => {
            "`history LOCK` lists the past runs, and `show LOCK` prints what --keep-stderr has kept"
        }
        // The word means one thing to `flock` and another to `timeout`. If we chose either, half of
        // the users would have no limit where they believe to have one.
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
        "-P" | "--max-procs" | "--parallel" | "--concurrency" | "--workers" => {
            "`each --jobs N` works on N items at a time, and `run --limit N` admits N holders"
        }
        // The options of `aws` and `az`.
        "--region" => "write --store-option aws_region=REGION",
        "--endpoint" | "--endpoint-url" => "on S3, write --store-option aws_endpoint=URL",
        "--account-name" => "write --store-option azure_storage_account_name=NAME",
        "--bucket" | "--container" | "--container-name" => {
            "write --store s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX"
        }
        // We do not suggest --store-option, because every user can read a command line.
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
