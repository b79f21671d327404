//! Reads a file that holds a key or a token.

use std::fs::File;
use std::io;
use std::path::Path;

use crate::config::text_file;

/// The size limit of a key, a token or a credential program's output, in bytes. Real ones have a few
/// KiB.
pub(super) const MAX_SIZE: u64 = 1 << 20;

/// Returns the file's text. No error quotes any of it.
pub(in crate::cloud) fn text_of(path: &Path) -> io::Result<String> {
    text_file::read(File::open(path)?, MAX_SIZE)
}

/// Like [`text_of`], with an error that names the file and `origin`, the setting that has its path.
#[cfg(any(feature = "aws-base", feature = "azure-base"))]
pub(in crate::cloud) fn read(path: &Path, origin: &str) -> Result<String, String> {
    text_of(path).map_err(|error| {
        // Users sometimes pass the secret itself instead of its path.
        if path.ancestors().any(|part| part.parent().is_some() && part.exists()) {
            format!("the file {} from {origin} cannot be read: {error}", path.display())
        } else {
            format!("{origin} does not name a readable file: {error}")
        }
    })
}
