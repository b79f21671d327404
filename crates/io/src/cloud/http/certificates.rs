//! Loads the root certificates that a store trusts, from the system and from the caller.
//!
//! On macOS, Windows and Android, the operating system verifies server certificates. Elsewhere, the
//! roots are stored in files. The HTTP client could load those itself, but it would locate them
//! through the process's environment variables instead of the store's, and would always read all of
//! them.
//!
//! `rustls_native_certs::load_certs_from_paths` is no substitute. It skips a user's file that has a
//! byte order mark or is in UTF-16. And reading the directories as well as the bundle makes a cold
//! start about a fifth slower on a host that sets both `SSL_CERT_FILE` and `SSL_CERT_DIR`.

use std::path::PathBuf;

use proto::types::error::{Error, ErrorKind, Result};
use reqwest::Certificate;
use rustls::pki_types::CertificateDer;

use crate::cloud::http::ca_files::{CaSource, certificates_in};
use crate::config::text_file;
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
pub(in crate::cloud) enum SystemRoots {
    /// For plain HTTP.
    None,
    /// Only the bundle, if there is one. The certificate directories usually duplicate it across
    /// hundreds of files.
    Usual,
    All,
}

/// The locations of the system's root certificates.
#[derive(Debug)]
pub struct RootFiles {
    bundle: Option<CaSource>,
    folders: Vec<CaSource>,
}

impl RootFiles {
    /// Uses `SSL_CERT_FILE` and `SSL_CERT_DIR`, or the default locations if neither is set.
    fn find(variables: &Variables) -> Self {
        let bundle = variables.path("SSL_CERT_FILE");
        let folders = variables.path("SSL_CERT_DIR");
        if bundle.is_some() || folders.is_some() {
            let folders = folders.iter().flat_map(std::env::split_paths);
            return Self {
                bundle: bundle.map(|path| CaSource::file(path, "SSL_CERT_FILE")),
                folders: folders.map(|path| CaSource::folder(path, "SSL_CERT_DIR")).collect(),
            };
        }
        let mut bundles = BUNDLES.into_iter().map(PathBuf::from).map(CaSource::of_system);
        let folders = openssl_probe::candidate_cert_dirs().map(PathBuf::from);
        Self {
            bundle: bundles.find(CaSource::has_content),
            folders: folders.map(CaSource::of_system).collect(),
        }
    }

    /// Whether this system needs root certificate files but has none. This is fast, because it
    /// doesn't read any of the files.
    pub fn are_missing(variables: &Variables) -> bool {
        ROOTS_ARE_FILES && !Self::sources(variables).iter().any(CaSource::has_content)
    }

    /// Returns the files and directories that we would read.
    pub(super) fn sources(variables: &Variables) -> Vec<CaSource> {
        if !ROOTS_ARE_FILES {
            return Vec::new();
        }
        let Self { bundle, folders } = Self::find(variables);
        bundle.into_iter().chain(folders).collect()
    }

    /// Loads the `wanted` roots, skipping unusable files and certificates.
    pub(super) fn read(variables: &Variables, wanted: SystemRoots) -> Vec<Certificate> {
        if wanted == SystemRoots::None {
            return Vec::new();
        }
        let files = Self::find(variables);
        let mut roots: Vec<_> = files.bundle.iter().flat_map(CaSource::certificates).collect();
        if wanted == SystemRoots::All || roots.is_empty() {
            roots.extend(files.folders.iter().flat_map(CaSource::certificates));
        }
        for_client(roots)
    }
}

/// Parses the caller's root certificates. Each of `texts` is in PEM format.
///
/// # Errors
/// Fails if any of the texts contains no usable certificate.
pub(super) fn parse(texts: &[Vec<u8>]) -> Result<Vec<Certificate>> {
    let mut roots = Vec::new();
    for text in texts {
        // The text is already in memory, so it needs no limit.
        let decoded = text_file::read_unvalidated(&text[..], u32::MAX.into()).unwrap_or_default();
        let found = for_client(certificates_in(&decoded));
        if found.is_empty() {
            let message = "the string given as root certificates has no valid certificate";
            let hint = "pass the content of a PEM file, with -----BEGIN CERTIFICATE-----";
            return Err(Error::new(ErrorKind::InvalidOptions, message).with_hint(hint));
        }
        roots.extend(found);
    }
    Ok(roots)
}

/// Converts certificates to the HTTP client's type, without duplicates.
pub(super) fn for_client(mut certificates: Vec<CertificateDer<'static>>) -> Vec<Certificate> {
    certificates.sort_unstable_by(|one, other| one[..].cmp(&other[..]));
    certificates.dedup();
    certificates.iter().filter_map(|der| Certificate::from_der(der).ok()).collect()
}
