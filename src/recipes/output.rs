//! The stored output of a failed attempt: see [`Store::output`](crate::Store::output).
//!
//! The text is the payload of a lock of its own, `NAME/=output`. It cannot be in the record of the job,
//! because a holder that has lost its lease never writes there, and because that payload is the user's.
//! Beside the text is the fencing token of the attempt, which ties it to one entry of the job's history.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use leaselock::inspect::LockInfo;
use leaselock::once::Run;
use leaselock::{Error, ErrorKind, FencingToken, Lock, Payload, ReleaseOutcome, Result, Store};
use serde::{Deserialize, Serialize};

use crate::recipes::readable::inspect_readable;

/// What is added to the name of a job.
pub(super) const SUFFIX: &str = "/=output";

/// The stored output of one job. Create one with [`Store::output`](crate::Store::output).
#[derive(Clone)]
#[must_use = "`keep` and `read` do the work"]
pub struct Output {
    store: Store,
    name: String,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The payload.
#[derive(Serialize, Deserialize)]
struct Kept {
    token: FencingToken,
    text: String,
}

impl Output {
    /// How much of the end of a text is kept: 4 KiB.
    pub const MAX_BYTES: usize = 4096;
    /// How long a change is retried: 10 s. It takes three writes, and Google Cloud Storage allows one
    /// per second.
    pub const TIME_LIMIT: Duration = Duration::from_secs(10);

    pub(crate) fn new(store: Store, name: String) -> Self {
        Self { store, name }
    }

    /// Stores the end of `text` for the attempt with this `token`, in place of the text of an earlier
    /// one. It needs no lease, so it also works after a release or a loss.
    ///
    /// It takes one read and three writes. Nothing is stored if `text` is blank, or if a later attempt has
    /// stored its text already.
    ///
    /// # Errors
    /// They should not hide the failure that you want to explain, so only log them.
    /// - [`InvalidName`](ErrorKind::InvalidName): the name leaves no room for `/=output`, or ends in `.lock`.
    /// - [`Unavailable`](ErrorKind::Unavailable) after the [time limit](Self::TIME_LIMIT), or another
    ///   storage error.
    ///
    /// # Cancel safety
    /// Cancel safe. The text may or may not be stored.
    pub async fn keep(&self, token: FencingToken, text: impl AsRef<str>) -> Result<()> {
        let text = readable_end(text.as_ref());
        if text.is_empty() {
            return Ok(());
        }
        self.replace(Payload::from_serialize(&Kept { token, text })?, token).await
    }

    /// [Abandons](Run::abandon) a run of this job, and then [keeps](Self::keep) `text` for it. If the text
    /// cannot be stored, that is only logged.
    ///
    /// # Errors
    /// As [`Run::abandon`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release, but may lose the text.
    pub async fn abandon_and_keep(&self, run: Run, text: &str) -> Result<ReleaseOutcome> {
        let token = run.guard().token();
        let released = run.abandon().await;
        if let Err(error) = self.keep(token, text).await {
            tracing::warn!(key = self.name, %error, "the output of a failed attempt was not kept");
        }
        released
    }

    /// Reads the text of the attempt with this `token`, such as the [last failure](LockInfo::last_failure).
    /// `None` if that attempt has kept none, or a later one has replaced it. It takes one read.
    ///
    /// The text is safe to print, whoever has stored it. It has at most [`MAX_BYTES`](Self::MAX_BYTES), and
    /// no control characters but newlines and tabs.
    ///
    /// # Errors
    /// [`UnreadableRecord`](ErrorKind::UnreadableRecord), or a storage error.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn read(&self, token: FencingToken) -> Result<Option<String>> {
        let kept = self.load().await?.filter(|kept| kept.token == token);
        Ok(kept.map(|kept| readable_end(&kept.text)))
    }

    /// Erases the text, for example because it shows a secret, and returns whether there was one. If there
    /// is none, it only reads.
    ///
    /// # Errors
    /// As [`read`](Self::read), and [`Unavailable`](ErrorKind::Unavailable) after the
    /// [time limit](Self::TIME_LIMIT).
    ///
    /// # Cancel safety
    /// Cancel safe. The text may or may not be erased.
    pub async fn erase(&self) -> Result<bool> {
        let Some(kept) = self.load().await? else { return Ok(false) };
        self.replace(Payload::from_json_str("{}")?, kept.token).await?;
        Ok(true)
    }

    fn lock(&self) -> Lock {
        // A writer that has died must be taken over within the time limit. Waiters only poll, so that they
        // need no rights beyond those of the job. After a hand-off, we might not have seen the last payload.
        let lock = self.store.lock(format!("{}{SUFFIX}", self.name));
        lock.ttl(Self::TIME_LIMIT / 2).queue(false).local_handoff(false)
    }

    async fn load(&self) -> Result<Option<Kept>> {
        match inspect_readable(&self.lock()).await {
            Ok(info) => Ok(kept_in(&info)),
            // Nothing can have been kept under such a name.
            Err(error) if error.kind() == ErrorKind::InvalidName => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sets the payload, unless the record has the text of a later attempt than `token`.
    fn replace(&self, payload: Payload, token: FencingToken) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let write = async {
                let guard = self.lock().acquire().await?;
                let seen = self.store.last_seen(guard.name()).unwrap_or_default();
                if kept_in(&seen).is_none_or(|kept| kept.token <= token) {
                    guard.set_payload(payload).await?;
                }
                // If the release fails, the lease expires, and the text can be read meanwhile.
                let _ = guard.release().await;
                Ok(())
            };

            match select(pin!(write), pin!(self.store.sleep(Self::TIME_LIMIT))).await {
                Either::Left((written, _)) => written,
                Either::Right((slept, _)) => {
                    slept?;
                    let (name, limit) = (&self.name, Self::TIME_LIMIT);
                    let message =
                        format!("the output of {name:?} was not written within {limit:?}");
                    Err(Error::new(ErrorKind::Unavailable, message))
                }
            }
        })
    }
}

fn kept_in(info: &LockInfo) -> Option<Kept> {
    info.payload.as_ref()?.deserialize().ok()
}

/// The end of `text`, without anything that could control a terminal.
fn readable_end(text: &str) -> String {
    let mut readable = String::new();
    let mut rest = last_bytes(text.trim_end()).chars().peekable();
    while let Some(character) = rest.next() {
        match character {
            // Colours are common in logs, so we leave such a sequence out as a whole (ECMA-48, 5.4).
            '\u{1b}' if rest.peek() == Some(&'[') => {
                rest.next_if_eq(&'[');
                while rest.next_if(|it| (' '..='?').contains(it)).is_some() {}
                rest.next_if(|it| ('@'..='~').contains(it));
            }
            // A progress bar returns to the start of its line, and Windows does so before a newline.
            '\r' => {
                rest.next_if_eq(&'\n');
                readable.push('\n');
            }
            '\n' | '\t' => readable.push(character),
            _ if character.is_control() || changes_layout(character) => {
                readable.push(char::REPLACEMENT_CHARACTER);
            }
            _ => readable.push(character),
        }
    }
    // A replacement can have more bytes than what it replaces.
    last_bytes(readable.trim_end()).to_owned()
}

/// Whether this is one of Unicode's controls of the direction of writing (UAX #9), or its separator of
/// lines or of paragraphs.
fn changes_layout(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    )
}

/// As many whole characters from the end of `text` as are kept.
fn last_bytes(text: &str) -> &str {
    let mut start = text.len().saturating_sub(Output::MAX_BYTES);
    while !text.is_char_boundary(start) {
        start += 1;
    }
    &text[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_control_a_terminal() {
        for (text, readable) in [
            ("\u{1b}[1;31merror\u{1b}[0m:\tfull\n\n", "error:\tfull"),
            ("10%\r20%\r\ndone", "10%\n20%\ndone"),
            ("\u{1b}]0;title\u{7}", "\u{fffd}]0;title\u{fffd}"),
            ("a\u{9b}2J\u{8}\u{7f}\0", "a\u{fffd}2J\u{fffd}\u{fffd}\u{fffd}"),
            ("a\u{202e}b\u{2066}c", "a\u{fffd}b\u{fffd}c"),
            ("\u{1b}[\u{1b}[0m\u{1b}", "\u{fffd}"),
        ] {
            assert_eq!(readable_end(text), readable, "{text:?}");
        }
    }

    #[test]
    fn long_text_keeps_its_end_in_whole_characters() {
        for filler in ["a", "€", "\0"] {
            let readable = readable_end(&format!("{}the end", filler.repeat(10_000)));
            assert!(readable.ends_with("the end"));
            assert!((4094..=4096).contains(&readable.len()), "{}", readable.len());
        }
    }
}
