//! The current user's name.

use leaselock::inspect::this_host;
#[cfg(unix)]
use nix::unistd::{User, getuid};

/// Returns the current user's name, which is a holder's default label.
///
/// It's only for display, so we can trust the environment. An empty variable counts as unset.
pub(crate) fn user() -> String {
    for variable in ["USER", "LOGNAME"] {
        if let Ok(name) = std::env::var(variable)
            && !name.is_empty()
        {
            return name;
        }
    }

    // Try the user database last, because it may be remote (LDAP) and slow.
    account_name()
}

#[cfg(windows)]
fn account_name() -> String {
    std::env::var("USERNAME").unwrap_or_else(|_| "unknown".to_owned())
}

#[cfg(unix)]
fn account_name() -> String {
    match User::from_uid(getuid()) {
        Ok(Some(user)) => user.name,
        // Containers often run under a uid with no database entry, which must not fail the command.
        _ => format!("uid {}", getuid()),
    }
}

/// Returns `user@host`, or just `user` if the host is unknown. `break` and `forget` record this in
/// the history to show who ran them.
pub(crate) fn user_at_host() -> String {
    match this_host() {
        "" => user(),
        host => format!("{}@{host}", user()),
    }
}
