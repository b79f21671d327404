//! Loads the root certificates that a store trusts, from the system and from the caller.
//!
//! On macOS, Windows and Android, the operating system verifies server certificates. Elsewhere, the
//! roots are stored in files. The HTTP client could load those itself, but it would locate them
//! through the process's environment variables instead of the store's, and would always read all of
//! them.

use std::fs;
use std::path::{Path, PathBuf};

use proto::types::error::{Error, ErrorKind, Result};
use reqwest::Certificate;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::runtime::variables::Variables;

/// Whether the system's roots are stored in files that we have to read.
pub(super) const ROOTS_ARE_FILES: bool =
    cfg!(all(unix, not(any(target_vendor = "apple", target_os = "android"))));

/// Known locations of the system's *bundle*, a single file that contains all its roots.
const BUNDLES: [&str; 10] = [
    "/etc/ssl/certs/ca-certificates.crt",                // Debian
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", // Red Hat, Amazon Linux
    "/etc/pki/tls/certs/ca-bundle.crt",                  // their older versions
    "/etc/ssl/ca-bundle.pem",                            // SUSE
    "/etc/ssl/cert.pem",                                 // Alpine, OpenBSD
    "/usr/local/etc/ssl/cert.pem",                       // FreeBSD
    "/usr/local/share/certs/ca-root-nss.crt",            // DragonFly
    "/etc/openssl/certs/ca-certificates.crt",            // NetBSD
    "/etc/certs/ca-certificates.crt",                    // Solaris
    "/etc/ssl/cacert.pem",                               // OmniOS
];

/// Which of the system's root certificates to load for a client. Loading them takes most of the
/// time needed to create a client, so we load only what's necessary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::storage::cloud) enum SystemRoots {
    /// For plain HTTP.
    None,
    /// Only the bundle, if there is one. The certificate directories usually duplicate it across
    /// hundreds of files.
    Usual,
    All,
}

/// The locations of the system's root certificates.
pub(in crate::storage) struct RootFiles {
    bundle: Option<PathBuf>,
    folders: Vec<PathBuf>,
}

impl RootFiles {
    /// Uses `SSL_CERT_FILE` and `SSL_CERT_DIR`, or the default locations if neither is set.
    fn find(variables: &Variables) -> Self {
        let bundle = variables.path("SSL_CERT_FILE");
        let folders = variables.path("SSL_CERT_DIR");
        if bundle.is_some() || folders.is_some() {
            let folders = folders.iter().flat_map(std::env::split_paths).collect();
            return Self { bundle, folders };
        }
        Self {
            bundle: BUNDLES.into_iter().map(PathBuf::from).find(|path| has_content(path)),
            folders: openssl_probe::candidate_cert_dirs().map(PathBuf::from).collect(),
        }
    }

    /// Whether this system needs root certificate files but has none. This is fast, because it
    /// doesn't read any of the files.
    pub(in crate::storage) fn are_missing(variables: &Variables) -> bool {
        if !ROOTS_ARE_FILES {
            return false;
        }
        let Self { bundle, folders, .. } = Self::find(variables);
        let entries = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten();
        let in_folders = entries.flatten().map(|entry| entry.path());
        !bundle.into_iter().chain(in_folders).any(|path| has_content(&path))
    }

    /// Loads the `wanted` roots, skipping unusable files and certificates.
    pub(super) fn read(variables: &Variables, wanted: SystemRoots) -> Vec<Certificate> {
        if wanted == SystemRoots::None {
            return Vec::new();
        }
        let files = Self::find(variables);
        let mut roots = read_roots(files.bundle.as_deref(), None);
        if wanted == SystemRoots::All || roots.is_empty() {
            for folder in &files.folders {
                roots.extend(read_roots(None, Some(folder)));
            }
        }
        roots
    }
}

/// Parses the caller's root certificates. Each of `texts` is in PEM format.
///
/// # Errors
/// Fails if any of the texts contains no usable certificate.
pub(super) fn parse(texts: &[Vec<u8>]) -> Result<Vec<Certificate>> {
    let mut roots = Vec::new();
    for text in texts {
        let found = usable(CertificateDer::pem_slice_iter(text).flatten());
        if found.is_empty() {
            let message = "the string given as root certificates has no valid certificate";
            let hint = "pass the content of a PEM file, with -----BEGIN CERTIFICATE-----";
            return Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint));
        }
        roots.extend(found);
    }
    Ok(roots)
}

fn read_roots(file: Option<&Path>, folder: Option<&Path>) -> Vec<Certificate> {
    let loaded = rustls_native_certs::load_certs_from_paths(file, folder);
    for error in &loaded.errors {
        if matches!(error.kind, rustls_native_certs::ErrorKind::Io { .. }) {
            tracing::debug!(%error, "some root certificates cannot be read");
        } else {
            // The parser's error quotes the file, which may also hold a private key.
            let path = file.or(folder);
            tracing::debug!(?path, "some root certificates are not valid PEM");
        }
    }
    usable(loaded.certs)
}

/// Filters out certificates that rustls can't parse. A single bad one would make the HTTP client
/// reject all the roots.
fn usable(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Vec<Certificate> {
    let is_valid = |der: &CertificateDer<'_>| RootCertStore::empty().add(der[..].into()).is_ok();
    let valid = certificates.into_iter().filter(is_valid);
    valid.filter_map(|der| Certificate::from_der(&der).ok()).collect()
}

fn has_content(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0)
}
