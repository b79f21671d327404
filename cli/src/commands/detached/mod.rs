//! `leaselock acquire`, `renew` and `release`: holding a lock across several steps of a script.
//!
//! `acquire` takes the lock and *detaches* the lease: it exits without releasing, and nothing
//! renews the lease until `renew` is called. Later commands identify the lease by its *handle*,
//! which is the lock's name plus the holder's id. These are passed either as arguments or in a file
//! (see `file.rs`).
//!
//! Unlike with `run`, no process supervises the work, so nothing stops it when the lease ends.

use std::path::Path;
use std::time::Duration;

use leaselock::inspect::PastHolder;
use leaselock::{DetachedLease, ErrorKind, HolderId, LockGuard, Store};
use serde_json::json;

use crate::acquire::guard::AnyGuard;
use crate::acquire::request::{AcquireOutcome, AcquireRequest, LockMode, owner_options};
use crate::acquire::{nested, wait};
use crate::args::{AcquireArgs, GlobalArgs, HandleArgs, ReleaseArgs, RenewArgs};
use crate::commands::detached::file::{Handle, TempHandleFile};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::stdout::{self, Delivery};
use crate::output::{format, user};
use crate::sys::signals::Signals;

mod file;

/// Waits for the lock, gives the caller its handle, and returns without releasing the lease.
pub(crate) async fn acquire(global: &GlobalArgs, args: &AcquireArgs) -> Result<u8, CliError> {
    // Listen for signals before the store starts its thread, where an early signal could be lost.
    let mut signals = Signals::listen()?;

    // Validate the path first, so that we don't wait for a lock only to have to release it.
    let handle_file = args.handle.as_deref().map(TempHandleFile::prepare).transpose()?;
    let store = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::for_signal(signal)),
        store = open::open(global) => store?,
    };

    // With automatic renewal off, the library keeps the lease independent of this process: it isn't
    // under a ticket or shared with another task. `detach` accepts only such leases.
    let options = owner_options(&args.owner).ttl(args.ttl).auto_renew(false);
    let lock = store.lock(&args.lock).options(options);

    let stores = [store.clone()];
    let request = AcquireRequest::Lock(lock, LockMode::Whole);
    let timeout = args.busy.timeout();
    let ended = match wait::acquire(&stores, &request, timeout, &mut signals, global.quiet).await {
        Ok(AcquireOutcome::Acquired(AnyGuard::Lock(guard))) => {
            detach(&store, guard, args, handle_file).await
        }
        Ok(AcquireOutcome::Busy(_)) => {
            Ok(nested::exit_code_if_busy(&args.lock, args.busy.exit_code()))
        }
        // `wait::acquire` has already shut down the store.
        Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::for_signal(signal)),
        // A request for a plain lock can't produce either of these outcomes.
        Ok(AcquireOutcome::Acquired(_) | AcquireOutcome::Done(_)) => {
            Err(CliError::new(exit::INTERNAL, "another kind of lock was acquired"))
        }
        Err(failure) => Err(failure),
    };

    // If we waited in the queue, the deletion of our ticket is still in flight. Shutting down
    // doesn't affect a detached lease.
    wait::shut_down(&stores, &mut signals, wait::WITHDRAWAL_TIMEOUT).await;
    ended
}

/// Gives the caller the handle, then detaches the lease.
///
/// Releases the lock if the handle can't be delivered. Nobody else could release it, so it would
/// stay busy for its whole TTL, which may be hours.
async fn detach(
    store: &Store,
    guard: LockGuard,
    args: &AcquireArgs,
    handle_file: Option<TempHandleFile<'_>>,
) -> Result<u8, CliError> {
    let handle = handle_from_guard(store, &guard, args.ttl);
    if let Err(failure) = deliver_handle(&handle, guard.previous(), args, handle_file) {
        // Report the delivery failure even if the release fails too.
        guard.mark_failed("not started: the handle could not be passed on");
        let _ = guard.release().await;
        return Err(failure.hint("the lock was released"));
    }

    // Detach last, because this consumes the guard that the release above needs. It sends no
    // request, but fails if the lease has already ended. The caller is then left with a useless
    // handle, but our exit code tells it not to start the work.
    guard.detach().await?;
    Ok(0)
}

/// Writes the handle to the file, stdout, or both. On failure, leaves no handle file of ours
/// behind.
fn deliver_handle(
    handle: &Handle,
    previous: Option<PastHolder>,
    args: &AcquireArgs,
    handle_file: Option<TempHandleFile<'_>>,
) -> Result<(), CliError> {
    if let Some(handle_file) = handle_file {
        handle_file.write(handle)?;
        // Later steps need only the file, so print nothing unless the user asked for JSON.
        if !args.json {
            return Ok(());
        }
    }

    let mut object = handle.to_json();
    if let Some(previous) = previous {
        object["previous"] = previous.ended.as_str().into();
        if let Some(reason) = previous.reason {
            object["previous_reason"] = reason.into();
        }
    }
    let text = if args.json { object.to_string() } else { handle.holder.to_string() };
    let failure = match stdout::print_exact(&text) {
        Ok(Delivery::Written) => return Ok(()),
        // Other subcommands ignore a closed pipe. Here the caller would miss the handle that it
        // asked for, and might never release the lock.
        Ok(Delivery::NoReader) => {
            CliError::new(exit::INTERNAL, "cannot print the holder's id: stdout is closed")
        }
        Err(failure) => failure,
    };

    // The lock is about to be released, and a leftover file would make the next `acquire` fail.
    if let Some(path) = &args.handle {
        file::remove(path);
    }
    Err(failure)
}

/// Renews a detached lease for another TTL, and detaches it again.
pub(crate) async fn renew(global: &GlobalArgs, args: &RenewArgs) -> Result<u8, CliError> {
    let RenewArgs { lease: args, owner, note } = args;
    let LeaseLocation { store, name, holder } = locate_lease(global, args).await?;

    // Replace the owner on every renewal, because another job may have taken over the handle. If
    // the record still named the first job, a `--dead-if` check would see that it had ended and
    // free the lock (hazard H54).
    let label = owner.clone().unwrap_or_else(user::user);
    let mut lock = store.lock(name).owner(label).auto_renew(false);
    leaselock::set_given!(lock: note(note));

    // `resume` performs the renewal. It works even after the deadline, and fails with `Lost` if the
    // lease was released, broken or taken over.
    let guard = lock.resume(holder).await?;

    let handle = handle_from_lease(&store, guard.detach().await?);
    if let Some(path) = &args.handle
        && let Err(failure) = handle.replace(path)
    {
        // Only warn: the lease was renewed, and the old file still identifies it.
        format::print_status(&format!("{} (the lease was renewed)", failure.message));
    }
    if args.json {
        stdout::print_exact(&handle.to_json().to_string())?;
    }
    Ok(0)
}

/// Releases a detached lease.
///
/// # Errors
/// Fails with [`exit::OVERRUN`] if the lease was already lost, because the script's steps may have
/// overlapped with another holder.
pub(crate) async fn release(global: &GlobalArgs, args: &ReleaseArgs) -> Result<u8, CliError> {
    let ReleaseArgs { lease: args, failed, interrupted } = args;
    let LeaseLocation { store, name, holder } = locate_lease(global, args).await?;

    let lock = store.lock(&name);
    let released = if let Some(reason) = failed {
        lock.release_detached_as_failed(holder, reason).await
    } else if let Some(reason) = interrupted {
        lock.release_detached_as_interrupted(holder, reason).await
    } else {
        lock.release_detached(holder).await
    };
    let lost = match released {
        Ok(()) => None,
        // The lease was taken over or broken, or its record was deleted. (A lease that merely
        // expired or was already released isn't an error.) Delete the file before reporting the
        // loss, or it would make the next `acquire` fail.
        Err(error) if error.kind() == ErrorKind::Lost => Some(error),
        // The lease may still be held, so keep the file for a retry.
        Err(error) => return Err(error.into()),
    };
    if let Some(path) = &args.handle {
        file::remove(path);
    }

    if args.json {
        let outcome = if lost.is_some() { "lost" } else { "released" };
        let object = json!({ "name": name, "holder": holder.to_string(), "outcome": outcome });
        stdout::print_exact(&object.to_string())?;
    }
    match lost {
        None => Ok(0),
        Some(error) => {
            Err(CliError::new(exit::OVERRUN, format!("it was too late to release: {error:#}")))
        }
    }
}

/// Where to find a detached lease.
struct LeaseLocation {
    store: Store,
    name: String,
    holder: HolderId,
}

/// Identifies the lease from the arguments or the handle file, and opens its store. Doesn't check
/// that the lease still exists.
async fn locate_lease(global: &GlobalArgs, args: &HandleArgs) -> Result<LeaseLocation, CliError> {
    if let Some(path) = &args.handle {
        let handle = Handle::read(path)?;
        let store = open_store_of_handle(global, &handle, path).await?;
        return Ok(LeaseLocation { store, name: handle.name, holder: handle.holder });
    }

    // Defensive: without `--handle`, clap requires both.
    let (Some(name), Some(holder)) = (&args.lock, args.holder) else {
        return Err(CliError::new(exit::USAGE, "LOCK and --holder, or --handle, are needed"));
    };
    Ok(LeaseLocation { store: open::open(global).await?, name: name.clone(), holder })
}

/// Opens the configured store, which must match the handle's. If none is configured, opens the
/// store named in the handle file at `path`.
async fn open_store_of_handle(
    global: &GlobalArgs,
    handle: &Handle,
    path: &Path,
) -> Result<Store, CliError> {
    if global.store.is_empty() {
        // A forged file must not be able to redirect the user's credentials to another server.
        // In-memory stores are rejected too: we'd open an empty one and conclude that the lease was
        // lost.
        if let Some(fault) = file::untrusted_store_reason(&handle.store) {
            let message = format!("refusing {}: {fault}", path.display());
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("name the lock's store with --store or LEASELOCK_STORE"));
        }
        return open::open_at(global, &handle.store).await;
    }

    // In the wrong store we wouldn't find the lease, and `release` would delete the file while the
    // lock is still held.
    let store = open::open(global).await?;
    if store.url() != handle.store {
        let message = format!(
            "{} belongs to a lock on {}, not on {}",
            path.display(),
            format::printable(&handle.store),
            store.url()
        );
        return Err(CliError::new(exit::USAGE, message).hint("pass the lock's store with --store"));
    }
    Ok(store)
}

/// Builds the handle for a lease that `acquire` hasn't detached yet. It comes from the guard
/// because we deliver the handle while we can still release the lock. `Store::url` omits
/// credentials and options, so neither ends up in the file.
fn handle_from_guard(store: &Store, guard: &LockGuard, ttl: Duration) -> Handle {
    Handle {
        name: guard.name().to_owned(),
        store: store.url().to_owned(),
        holder: guard.id(),
        token: guard.token(),
        ttl,
        expires_at: guard.watch().status().wall_deadline,
    }
}

/// Builds the handle after `renew`, with the new deadline. As in [`handle_from_guard`], the URL has
/// no credentials or options.
fn handle_from_lease(store: &Store, lease: DetachedLease) -> Handle {
    let DetachedLease { name, holder, token, ttl, deadline, .. } = lease;
    Handle { name, store: store.url().to_owned(), holder, token, ttl, expires_at: deadline }
}
