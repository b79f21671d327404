//! `leaselock hold`: a lock for the program at the other end of stdin and stdout.
//!
//! **Invariant.** After the event `held`, only the line `release` frees the lock. Every other end leaves the lease
//! to expire, because the program or its children may still work.

use std::mem::ManuallyDrop;
use std::pin::pin;

use futures::FutureExt;
use futures::future::{Fuse, FusedFuture};
use leaselock::{FencingToken, LeasePhase, LossReason, ReleaseOutcome};
use serde_json::json;

use crate::args::{GlobalArgs, HoldArgs, RunArgs};
use crate::display;
use crate::exit::{self, Failure};
use crate::held::HeldGuard;
use crate::hold::pipes::{Line, Pipes};
use crate::metrics::{self, Stopwatch};
use crate::request::{self, AcquireOutcome, AcquireRequest};
use crate::secrets;
use crate::signals::{self, Signals};
use crate::stores;
use crate::waiting;

mod pipes;

pub(crate) async fn hold(global: &GlobalArgs, args: HoldArgs) -> Result<u8, Failure> {
    let HoldArgs { busy, ttl, shared, exclusive, limit, fair, owner, locks } = args;
    let args =
        RunArgs { busy, ttl, shared, exclusive, limit, fair, owner, locks, ..RunArgs::default() };
    let locks = request::lock_names(&args);
    request::check(&args, locks.len(), global.stores().len())?;
    let signals = Signals::listen()?;
    let pipes = Pipes::open()
        .map_err(|error| Failure::new(exit::INTERNAL, format!("cannot start a thread: {error}")))?;
    let mut holder = Holder { global, name: locks.join(", "), signals, pipes };
    metrics::start(global, &holder.name);
    let ended = holder.run(&args, &locks).await;
    holder.pipes.close().await;
    ended
}

struct Holder<'a> {
    global: &'a GlobalArgs,
    /// All locks, for messages.
    name: String,
    signals: Signals,
    pipes: Pipes,
}

impl Holder<'_> {
    async fn run(&mut self, args: &RunArgs, locks: &[String]) -> Result<u8, Failure> {
        let stores = tokio::select! {
            biased;
            signal = self.signals.request() => return Ok(exit::of_signal(signal)),
            stores = stores::open_all(self.global) => stores?,
        };
        let request = AcquireRequest::new(args, locks, &stores)?;
        let (limit, quiet) = (args.busy.limit(), self.global.quiet);
        let ended = loop {
            let outcome = tokio::select! {
                biased;
                _ = self.pipes.next_line() => {
                    self.say("not acquired: a line arrived or a pipe closed before the event `held`");
                    waiting::shut_down(&stores, &mut self.signals, waiting::WITHDRAWAL).await;
                    return Ok(exit::BUSY);
                }
                outcome = waiting::acquire(&stores, &request, limit, &mut self.signals, quiet) => outcome,
            };
            match outcome {
                // This process was frozen after the acquisition, and the lease has expired.
                Ok(AcquireOutcome::Acquired(late)) if !late.is_held() => {}
                Ok(AcquireOutcome::Acquired(held)) => {
                    held.renew_first_lease(args.ttl).await;
                    // A drop would release the lock, and so would the shutdown below.
                    let held = ManuallyDrop::new(held);
                    self.serve(&held).await?;
                    let released = self.release(ManuallyDrop::into_inner(held)).await;
                    waiting::finish_checks(&stores, &mut self.signals, quiet).await;
                    break released;
                }
                Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::of_signal(signal)),
                busy => break busy.map(|_| args.busy.exit_code()),
            }
        };
        waiting::shut_down(&stores, &mut self.signals, waiting::CLEANUP).await;
        ended
    }

    /// Reports events and answers lines. Succeeds only at the line `release`.
    async fn serve(&mut self, held: &HeldGuard) -> Result<(), Failure> {
        let _holding = Stopwatch::start(metrics::HOLD_SECONDS);
        let (mut watch, mut wanted) = (held.watch(), held.wanted().fuse());
        let mut confirmation = pin!(Fuse::terminated());
        let mut reported = None;
        loop {
            let status = watch.status();
            match &status.phase {
                LeasePhase::Lost(reason) => return Err(self.lost(reason)),
                _ if reported.is_none() => {
                    self.announce(held);
                    reported = Some(LeasePhase::Held);
                    continue;
                }
                phase if reported.as_ref() == Some(phase) => {}
                LeasePhase::Held => self.pipes.send(json!({ "event": "recovered" })),
                _ => self.warn("at_risk", status.trouble.as_deref().unwrap_or("a renewal is late")),
            }
            reported = Some(status.phase);
            let was_asked_to_end = self.signals.asked_to_end();
            tokio::select! {
                biased;
                _ = watch.changed() => {}
                // Ctrl-C and service managers signal the program too, which needs the lock to clean up.
                signal = self.signals.repeated_request() => {
                    let name = signals::name(signal);
                    if was_asked_to_end && signals::asks_to_end(signal) {
                        return Err(self.abandoned(&name));
                    }
                    self.say(&format!("{name}: still waiting for the line `release`"));
                }
                () = &mut wanted => self.pipes.send(json!({ "event": "wanted" })),
                answer = &mut confirmation => match answer {
                    _ if !held.is_held() => {}
                    Ok(()) => self.pipes.send(json!({ "event": "confirmed" })),
                    Err(error) => self.warn("unconfirmed", &format!("{error:#}")),
                },
                // One line at a time keeps the answers in order.
                line = self.pipes.next_line(), if confirmation.is_terminated() => match line {
                    Some(Line::Release) => return Ok(()),
                    Some(Line::Confirm) => confirmation.set(held.confirm().fuse()),
                    Some(Line::Unknown) => self.warn("error", "expected `confirm` or `release`"),
                    None => return Err(self.abandoned("stdin or stdout closed")),
                },
            }
        }
    }

    fn announce(&self, held: &HeldGuard) {
        let tokens = held.tokens(&self.name);
        let mut event = json!({
            "event": "held",
            "token": tokens.one().map(FencingToken::get),
            "previous": held.previous().map(|past| past.ended),
        });
        if let Some(tokens) = tokens.to_json() {
            event["tokens"] = tokens;
        }
        self.pipes.send(event);
    }

    async fn release(&mut self, held: HeldGuard) -> Result<u8, Failure> {
        let released = tokio::select! {
            biased;
            released = held.release() => released,
            _ = self.signals.repeated_request() => Ok(ReleaseOutcome::Unconfirmed),
        };
        let unconfirmed = "the store did not confirm the release: the lock expires by itself";
        match released {
            Ok(ReleaseOutcome::Released) => self.pipes.send(json!({ "event": "released" })),
            Ok(ReleaseOutcome::AlreadyLost(reason)) => return Err(self.lost(&reason)),
            Ok(ReleaseOutcome::Unconfirmed) => self.warn("released", unconfirmed),
            Err(error) => self.warn("released", &format!("{unconfirmed} ({error:#})")),
        }
        Ok(0)
    }

    fn lost(&self, reason: &LossReason) -> Failure {
        self.report_loss(reason.word(), &format!("the lease was lost: {reason}"))
    }

    fn abandoned(&self, cause: &str) -> Failure {
        let message = format!("{cause} before the line `release`: the lease expires by itself");
        self.report_loss("abandoned", &message)
    }

    fn report_loss(&self, reason: &str, message: &str) -> Failure {
        let message = secrets::redact(message);
        self.pipes.send(json!({ "event": "lost", "reason": reason, "message": message }));
        Failure::new(exit::LOST, format!("{}: {message}", self.name))
    }

    fn warn(&self, event: &str, message: &str) {
        self.pipes.send(json!({ "event": event, "message": secrets::redact(message) }));
    }

    fn say(&self, text: &str) {
        if !self.global.quiet {
            display::say(&format!("{}: {text}", self.name));
        }
    }
}
