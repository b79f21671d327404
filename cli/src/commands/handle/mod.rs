//! `leaselock acquire`, `renew` and `release`: a lock over several steps of a script.

use std::time::Duration;

use leaselock::{DetachedLease, ErrorKind, HolderId, LockGuard, Store};
use serde_json::json;

use crate::acquire::dead_if;
use crate::acquire::guard::AnyGuard;
use crate::acquire::request::{AcquireOutcome, AcquireRequest};
use crate::acquire::wait;
use crate::args::{AcquireArgs, GlobalArgs, HandleArgs, RenewArgs};
use crate::commands::handle::file::{Handle, TempHandleFile};
use crate::config::open;
use crate::metrics;
use crate::output::exit::{self, CliError};
use crate::output::format;
use crate::output::stdout;
use crate::sys::signals::Signals;

mod file;

pub(crate) async fn acquire(global: &GlobalArgs, args: &AcquireArgs) -> Result<u8, CliError> {
    metrics::start(global, &args.lock);
    // First, because a lock without a handle could not be released.
    let draft = args.handle.as_deref().map(TempHandleFile::prepare).transpose()?;
    let mut signals = Signals::listen()?;
    let store = tokio::select! {
        biased;
        signal = signals.termination_signal() => return Ok(exit::of_signal(signal)),
        store = open::open(global) => store?,
    };
    let mut lock = store.lock(&args.lock).ttl(args.ttl).owner(args.owner.label()).auto_renew(false);
    if let Some(note) = &args.owner.note {
        lock = lock.note(note);
    }
    if let Some(command) = &args.owner.dead_if {
        lock = lock.dead_if(dead_if::callback(command));
    }
    let (stores, request) = ([store.clone()], AcquireRequest::Lock(lock));
    let limit = args.busy.limit();
    match wait::acquire(&stores, &request, limit, &mut signals, global.quiet).await? {
        AcquireOutcome::Acquired(AnyGuard::Lock(guard)) => detach(&store, guard, args, draft).await,
        AcquireOutcome::Busy(_) => Ok(args.busy.exit_code()),
        AcquireOutcome::Interrupted(signal) => Ok(exit::of_signal(signal)),
        AcquireOutcome::Acquired(_) | AcquireOutcome::Done(_) => {
            Err(CliError::new(exit::INTERNAL, "another kind of lock was acquired"))
        }
    }
}

/// Writes the handle and detaches the lease. Releases the lock if the handle cannot be written.
async fn detach(
    store: &Store,
    guard: LockGuard,
    args: &AcquireArgs,
    draft: Option<TempHandleFile<'_>>,
) -> Result<u8, CliError> {
    let handle = Handle::of_guard(store, &guard, args.ttl);
    let failure = match write(&handle, args, draft) {
        Ok(()) => return guard.detach().await.map(|_| 0).map_err(CliError::from),
        Err(failure) => failure,
    };
    // The first failure matters more than one of the release.
    let _ = guard.release().await;
    Err(failure.hint("the lock was released"))
}

/// Writes the handle to the file, to stdout, or to both. After a failure no file remains.
fn write(
    handle: &Handle,
    args: &AcquireArgs,
    draft: Option<TempHandleFile<'_>>,
) -> Result<(), CliError> {
    let has_file = draft.is_some();
    if let Some(draft) = draft {
        draft.write(handle)?;
    }
    let text = match args.json {
        true => handle.to_json().to_string(),
        false if has_file => return Ok(()),
        false => handle.holder.to_string(),
    };
    let printed = match stdout::print(&text) {
        Ok(false) => Err(CliError::new(exit::INTERNAL, "nobody reads the holder's id from stdout")),
        printed => printed.map(drop),
    };
    if let (Err(_), Some(path)) = (&printed, &args.handle) {
        file::remove(path);
    }
    printed
}

pub(crate) async fn renew(global: &GlobalArgs, args: &RenewArgs) -> Result<u8, CliError> {
    let RenewArgs { lease: args, owner, note } = args;
    let (store, name, holder) = find(global, args).await?;
    metrics::start(global, &name);

    let label = owner.clone().unwrap_or_else(format::user);
    let mut lock = store.lock(name).owner(label).auto_renew(false);
    if let Some(note) = note {
        lock = lock.note(note);
    }
    let guard = lock.resume(holder).await?;

    let handle = Handle::of_lease(&store, guard.detach().await?);
    if let Some(Err(failure)) = args.handle.as_ref().map(|path| handle.replace(path)) {
        // The lease was renewed, and the old file still works.
        format::print_status(&format!("{} (the lease was renewed)", failure.message));
    }
    if args.json {
        stdout::print(&handle.to_json().to_string())?;
    }
    Ok(0)
}

pub(crate) async fn release(global: &GlobalArgs, args: &HandleArgs) -> Result<u8, CliError> {
    let (store, name, holder) = find(global, args).await?;
    metrics::start(global, &name);
    let lost = match store.lock(&name).release_detached(holder).await {
        Ok(()) => None,
        Err(error) if error.kind() == ErrorKind::Lost => Some(error),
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

/// Finds the store, the lock's name and the holder, from the arguments or the file.
async fn find(
    global: &GlobalArgs,
    args: &HandleArgs,
) -> Result<(Store, String, HolderId), CliError> {
    let Some(path) = &args.handle else {
        let (Some(name), Some(holder)) = (&args.lock, args.holder) else {
            return Err(CliError::new(exit::USAGE, "LOCK and --holder, or --handle, are needed"));
        };
        return Ok((open::open(global).await?, name.clone(), holder));
    };
    let handle = Handle::read(path)?;
    if global.stores().is_empty() {
        if let Some(fault) = file::fault_of_store(&handle.store) {
            let message = format!("refusing {}: {fault}", path.display());
            return Err(CliError::new(exit::CONFIGURATION, message)
                .hint("name the lock's store with --store or LEASELOCK_STORE"));
        }
        let store = open::open_at(global, &handle.store).await?;
        return Ok((store, handle.name, handle.holder));
    }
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
    Ok((store, handle.name, handle.holder))
}

impl Handle {
    fn of_guard(store: &Store, guard: &LockGuard, ttl: Duration) -> Self {
        Self {
            name: guard.name().to_owned(),
            store: store.url().to_owned(),
            holder: guard.id(),
            token: guard.token(),
            ttl,
            expires_at: guard.watch().status().wall_deadline,
        }
    }

    fn of_lease(store: &Store, lease: DetachedLease) -> Self {
        let DetachedLease { name, holder, token, ttl, deadline, .. } = lease;
        Self { name, store: store.url().to_owned(), holder, token, ttl, expires_at: deadline }
    }
}
