//! Reads the certificates in a CA file or directory, and says why one has none.
//!
//! An unusable file isn't an error by itself, because the store may not need it. It's reported when
//! a server turns out not to be trusted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::config::text_file;

/// The size limit of a CA file, in bytes. A system's bundle has about 200 KiB.
const MAX_FILE_SIZE: u64 = 16 << 20;

/// A file or directory of CA certificates.
#[derive(Clone, Debug)]
pub(in crate::cloud) struct CaSource {
    path: PathBuf,
    is_folder: bool,
    /// The setting that names it, such as `SSL_CERT_FILE`.
    origin: String,
}

impl CaSource {
    pub(in crate::cloud) fn file(path: PathBuf, origin: &str) -> Self {
        Self { path: trimmed(path), is_folder: false, origin: origin.to_owned() }
    }

    pub(super) fn folder(path: PathBuf, origin: &str) -> Self {
        Self { is_folder: true, ..Self::file(path, origin) }
    }

    /// Whether there is a non-empty file here. Doesn't read it.
    pub(super) fn has_content(&self) -> bool {
        let has_content =
            |path: &PathBuf| fs::metadata(path).is_ok_and(|file| file.is_file() && file.len() > 0);
        self.files().is_ok_and(|files| files.iter().any(has_content))
    }

    /// Returns the usable certificates, skipping everything else.
    pub(super) fn certificates(&self) -> Vec<CertificateDer<'static>> {
        let mut found = Vec::new();
        for path in self.files().unwrap_or_default() {
            match read(&path) {
                Ok(bytes) => found.extend(certificates_in(&bytes)),
                Err(error) => tracing::debug!(%error, "some root certificates cannot be read"),
            }
        }
        found
    }

    /// Says what is wrong with a source that the user named, or returns `None` if nothing is. Quotes
    /// none of its content, which may include a private key.
    pub(super) fn fault(&self) -> Option<String> {
        let origin = &self.origin;
        let path = self.path.to_string_lossy();
        if path.contains("-----BEGIN") || path.contains('\n') {
            return Some(format!("{origin} holds text instead of the path of a file"));
        }

        let unreadable = |error| format!("cannot be read: {error}");
        let fault = if self.is_folder {
            self.files().err().map(unreadable)
        } else {
            match read(&self.path) {
                Ok(bytes) if is_damaged(&bytes) => Some("is not valid PEM throughout".to_owned()),
                Ok(_) => None,
                Err(error) => Some(unreadable(error)),
            }
        };
        let fault = match fault {
            Some(fault) => fault,
            None if self.certificates().is_empty() => "holds no certificate".to_owned(),
            None => return None,
        };
        let kind = if self.is_folder { "directory" } else { "file" };
        Some(format!("the {kind} {path:?} from {origin} {fault}"))
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        if !self.is_folder {
            return Ok(vec![self.path.clone()]);
        }
        let paths = fs::read_dir(&self.path)?.flatten().map(|entry| entry.path());
        Ok(paths.filter(|path| path.is_file()).collect())
    }
}

/// Returns the certificates in the decoded content of a PEM or DER file.
///
/// Leaves out those that rustls can't parse. A single bad one would make the HTTP client reject all
/// the roots.
pub(super) fn certificates_in(bytes: &[u8]) -> Vec<CertificateDer<'static>> {
    let mut found: Vec<_> = CertificateDer::pem_slice_iter(&tidied(bytes)).flatten().collect();
    if found.is_empty() {
        found.push(bytes.to_vec().into());
    }
    found.retain(is_certificate);
    found
}

pub(super) fn is_certificate(der: &CertificateDer<'_>) -> bool {
    RootCertStore::empty().add(der[..].into()).is_ok()
}

/// Whether a file has a part that the PEM parser skips, such as UTF-16 that was appended to UTF-8.
fn is_damaged(bytes: &[u8]) -> bool {
    let has_bad_part = bytes.contains(&0)
        || CertificateDer::pem_slice_iter(&tidied(bytes)).any(|section| section.is_err());
    has_bad_part && !is_certificate(&bytes.into())
}

/// Puts each PEM boundary at the start of a line, where the parser looks for it. In a bundle made by
/// joining files, it may follow a byte order mark or the previous boundary.
fn tidied(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "\n");
    let text = text.replace("----------BEGIN", "-----\n-----BEGIN");
    text.lines().map(str::trim).collect::<Vec<_>>().join("\n").into_bytes()
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    text_file::read_unvalidated(File::open(path)?, MAX_FILE_SIZE)
}

/// Removes whitespace that isn't part of the name, such as the CR from an env file's line ending.
fn trimmed(path: PathBuf) -> PathBuf {
    match path.to_str() {
        Some(text) if !path.exists() => text.trim().into(),
        _ => path,
    }
}
