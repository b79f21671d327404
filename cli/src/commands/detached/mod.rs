//! `leaselock acquire`, `renew` and `release`: a lock that is held over several steps of a script.
//!
//! `acquire` takes the lock and *detaches* the lease: it exits without releasing, and nothing
//! renews the lease until `renew` is called. Later commands identify the lease by its *handle*,
//! which is either the lock's name and the holder's id, or a file that has them (see `file.rs`).
//!
//! Unlike with `run`, no process watches the work, so nothing stops it when the lease ends.

use std::path::Path;
use std::time::Duration;

use leaselock::inspect::PastHolder;
use leaselock::{DetachedLease, ErrorKind, HolderId, LockGuard, Store};
use serde_json::json;

use crate::acquire::guard::AnyGuard;
use crate::acquire::nested;
use crate::acquire::request::{AcquireOutcome, AcquireRequest, Share, owner_options};
use crate::acquire::wait;
use crate::args::{AcquireArgs, GlobalArgs, HandleArgs, ReleaseArgs, RenewArgs};
use crate::commands::detached::file::{Handle, TempHandleFile};
use crate::config::open;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stdout::{self, Delivery};
use crate::sys::signals::Signals;

mod file;

/// Waits for the lock, passes its handle to the caller, and leaves the lease in the record.
pub(crate) async fn acquire(global: &GlobalArgs, args: &AcquireArgs) -> Result<u8, CliError> {
    // We listen before the store starts its thread, in which an early signal could be lost.
    let mut signals = Signals::listen()?;

    // We check the path first, so that we do not wait for a lock that we would have to give back.
    let handle_file = args.handle.as_deref().map(TempHandleFile::prepare).transpose()?;
    let store = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::for_signal(signal)),
        store = open::open(global) => store?,
    };

    // Without automatic renewal, the library keeps the lease independent of this process, under no
    // ticket and shared with no other task. `detach` refuses any other lease.
    let options = owner_options(&args.owner).ttl(args.ttl).auto_renew(false);
    let lock = store.lock(&args.lock).options(options);

    let stores = [store.clone()];
    let request = AcquireRequest::Lock(lock, Share::Whole);
    let timeout = args.busy.timeout();
    let ended = match wait::acquire(&stores, &request, timeout, &mut signals, global.quiet).await {
        Ok(AcquireOutcome::Acquired(AnyGuard::Lock(guard))) => {
            detach(&store, guard, args, handle_file).await
        }
        Ok(AcquireOutcome::Busy(_)) => {
            Ok(nested::exit_code_if_busy(&args.lock, args.busy.exit_code()))
        }
        // `wait::acquire` has shut the store down already.
        Ok(AcquireOutcome::Interrupted(signal)) => return Ok(exit::for_signal(signal)),
        // A request for a plain lock has neither of these outcomes.
        Ok(AcquireOutcome::Acquired(_) | AcquireOutcome::Done(_)) => {
            Err(CliError::new(exit::INTERNAL, "another kind of lock was acquired"))
        }
        Err(failure) => Err(failure),
    };

    // If we have waited in the queue, our ticket is still being deleted. The shutdown leaves a
    // detached lease alone.
    wait::shut_down(&stores, &mut signals, wait::WITHDRAWAL).await;
    ended
}

/// Passes the handle to the caller, and detaches the lease.
///
/// If the caller does not get the handle, we release the lock. Nobody else could, and it would stay
/// taken for its whole TTL, which may be hours.
async fn detach(
    store: &Store,
    guard: LockGuard,
    args: &AcquireArgs,
    handle_file: Option<TempHandleFile<'_>>,
) -> Result<u8, CliError> {
    let handle = handle_from_guard(store, &guard, args.ttl);
    if let Err(failure) = deliver_handle(&handle, guard.previous(), args, handle_file) {
        // The first failure matters more than one of the release.
        guard.mark_failed("not started: the handle could not be passed on");
        let _ = guard.release().await;
        return Err(failure.hint("the lock was released"));
    }

    // This comes last, because it consumes the guard that the release above needs. It sends no
    // request, and fails if the lease has ended already. The caller then has a useless handle, but
    // our exit code tells it not to start its work.
    guard.detach().await?;
    Ok(0)
}

/// Writes the handle to the file, to stdout, or to both. After a failure no file of ours remains.
fn deliver_handle(
    handle: &Handle,
    previous: Option<PastHolder>,
    args: &AcquireArgs,
    handle_file: Option<TempHandleFile<'_>>,
) -> Result<(), CliError> {
    if let Some(handle_file) = handle_file {
        handle_file.write(handle)?;
        // The file is all that later steps need, so we print only if the user has asked for it.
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
    let failure = match stdout::print(&text) {
        Ok(Delivery::Written) => return Ok(()),
        // Other commands ignore a closed pipe. Here the caller would go without the handle that it
        // has asked for, and might never release the lock.
        Ok(Delivery::NoReader) => {
            CliError::new(exit::INTERNAL, "nobody reads the holder's id from stdout")
        }
        Err(failure) => failure,
    };

    // The lock is about to be released, and a stale file would make the next `acquire` fail.
    if let Some(path) = &args.handle {
        file::remove(path);
    }
    Err(failure)
}

/// Extends a detached lease by its TTL, and detaches it again.
pub(crate) async fn renew(global: &GlobalArgs, args: &RenewArgs) -> Result<u8, CliError> {
    let RenewArgs { lease: args, owner, note } = args;
    let LeaseLocation { store, name, holder } = locate_lease(global, args).await?;

    // The record names whoever has renewed last. Another job may have taken the handle over, and a
    // `--dead-if` that saw the first job ended would otherwise free the lock (hazard H54).
    let label = owner.clone().unwrap_or_else(format::user);
    let mut lock = store.lock(name).owner(label).auto_renew(false);
    if let Some(note) = note {
        lock = lock.note(note);
    }

    // Resuming is what renews the lease. It works even after the deadline, and fails with `Lost` if
    // the lease was released, broken or taken over.
    let guard = lock.resume(holder).await?;

    let handle = handle_from_lease(&store, guard.detach().await?);
    if let Some(path) = &args.handle
        && let Err(failure) = handle.replace(path)
    {
        // This is only a warning: the lease was renewed, and the old file still identifies it.
        format::print_status(&format!("{} (the lease was renewed)", failure.message));
    }
    if args.json {
        stdout::print(&handle.to_json().to_string())?;
    }
    Ok(0)
}

/// Releases a detached lease.
///
/// # Errors
/// If the lease had been lost, the exit code is [`exit::OVERRUN`], because the script's steps may
/// have overlapped with another holder.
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
        // The lease was taken over or broken, or its record was deleted. One that has only expired,
        // or was released before, is no error. We still delete the file, which would make the next
        // `acquire` fail, and report the loss afterwards.
        Err(error) if error.kind() == ErrorKind::Lost => Some(error),
        // The lease may still be held, so we keep the file for another attempt.
        Err(error) => return Err(error.into()),
    };
    if let Some(path) = &args.handle {
        file::remove(path);
    }

    if args.json {
        let outcome = if lost.is_some() { "lost" } else { "released" };
        let object = json!({ "name": name, "holder": holder.to_string(), "outcome": outcome });
        stdout::print(&object.to_string())?;
    }
    match lost {
        None => Ok(0),
        Some(error) => {
            Err(CliError::new(exit::OVERRUN, format!("{name} was no longer held: {error:#}")))
        }
    }
}

/// Where to find a detached lease.
struct LeaseLocation {
    store: Store,
    name: String,
    holder: HolderId,
}

/// Finds the lease that the arguments or the handle file name, and opens its store. It does not
/// check that the lease still exists.
async fn locate_lease(global: &GlobalArgs, args: &HandleArgs) -> Result<LeaseLocation, CliError> {
    if let Some(path) = &args.handle {
        let handle = Handle::read(path)?;
        let store = open_store_of_handle(global, &handle, path).await?;
        return Ok(LeaseLocation { store, name: handle.name, holder: handle.holder });
    }

    // This is only defensive: without `--handle`, clap demands both.
    let (Some(name), Some(holder)) = (&args.lock, args.holder) else {
        return Err(CliError::new(exit::USAGE, "LOCK and --holder, or --handle, are needed"));
    };
    Ok(LeaseLocation { store: open::open(global).await?, name: name.clone(), holder })
}

/// Opens the configured store, or if there is none, the one that the file at `path` names.
async fn open_store_of_handle(
    global: &GlobalArgs,
    handle: &Handle,
    path: &Path,
) -> Result<Store, CliError> {
    if global.stores().is_empty() {
        // A forged file must not make us send the user's credentials to a server of its choice. A
        // store in memory is refused too: we would open an empty one, and take the lease for lost.
        if let Some(fault) = file::fault_of_store(&handle.store) {
            let message = format!("refusing {}: {fault}", path.display());
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("name the lock's store with --store or LEASELOCK_STORE"));
        }
        return open::open_at(global, &handle.store).await;
    }

    // In another store we would not find the lease. `release` would delete the file, while the lock
    // is still held.
    let store = open::open(global).await?;
    if store.url() != handle.store {
        let message = format!(
            "{} belongs to a lock on {}, not on {}",
            path.display(),
            format::printable(&handle.store),
            store.url()
        );
        return Err(CliError::new(exit::USAGE, message).hint("name the lock's store"));
    }
    Ok(store)
}

/// The handle of a lease that `acquire` has not detached yet. It has to be made from the guard,
/// because we deliver it while we can still release. `Store::url` has no credentials or options, so
/// none get into the file.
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

/// The handle after `renew`, with the new deadline. As in [`handle_from_guard`], the URL has no
/// credentials or options.
fn handle_from_lease(store: &Store, lease: DetachedLease) -> Handle {
    let DetachedLease { name, holder, token, ttl, deadline, .. } = lease;
    Handle { name, store: store.url().to_owned(), holder, token, ttl, expires_at: deadline }
}
