//! The location of the store that the CLI calls `local`, a directory in the user's home.
//!
//! Only the CLI accepts that name. The libraries refuse it, and give the directory's URL in the
//! hint.

use std::path::{Path, PathBuf};

use leaselock_io::platform;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What users write in place of a URL.
pub const NAME: &str = "local";

/// Everything but the characters that never need encoding in a URL's path. An unencoded `?`, `#` or
/// `%` would make the URL refer to a different directory.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// One user's local store. Its directory may not exist yet.
#[derive(Debug)]
pub struct LocalStore {
    /// The absolute path of the store.
    pub directory: PathBuf,
    /// The same path as a `file://` URL.
    pub url: String,
}

impl LocalStore {
    /// Returns the current user's store, or `None` if the user has no usable home directory.
    ///
    /// The home comes from the user database rather than `HOME`, which cron, `sudo` and CI change.
    /// Using `HOME`, even as a fallback, could give one user two stores, and one lock two holders.
    pub fn of_current_user() -> Option<Self> {
        Self::in_home(&platform::home_in_user_database()?)
    }

    /// Returns the store in `home`, or `None` unless that's an existing, absolute UTF-8 path.
    pub fn in_home(home: &Path) -> Option<Self> {
        // A relative home would give each working directory its own store. A missing home may just
        // be unmounted, and creating it would also result in a second store.
        if !home.is_absolute() || !home.is_dir() {
            return None;
        }
        let directory = home.join(".local/state/leaselock/locks");
        let url = format!("file://{}", utf8_percent_encode(directory.to_str()?, ENCODED));
        Some(Self { directory, url })
    }
}

#[cfg(unix)]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_escapes_special_characters() {
        let parent = tempfile::tempdir().unwrap();
        let home = parent.path().join("a b/100%/é?@");
        std::fs::create_dir_all(&home).unwrap();

        let store = LocalStore::in_home(&home).unwrap();

        let ending = "/a%20b/100%25/%C3%A9%3F%40/.local/state/leaselock/locks";
        assert!(store.url.ends_with(ending), "{}", store.url);
        assert_eq!(url::Url::parse(&store.url).unwrap().to_file_path(), Ok(store.directory));
    }
}
