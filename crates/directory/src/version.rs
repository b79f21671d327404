//! The on-disk format of one version of an object: a one-line JSON header, followed by the body.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File, Metadata, OpenOptions, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::ops::Range;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::Path;

use bytes::Bytes;
use chrono::{DateTime, Utc};
use object_store::{Attribute, Attributes, Error, ObjectMeta, PutPayload};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, chmodat};
use serde::{Deserialize, Serialize};

use crate::error::generic;

/// The names of the standard attributes in the header. User metadata is stored as
/// `metadata:<name>`.
const NAMES: [(Attribute, &str); 6] = [
    (Attribute::ContentDisposition, "content-disposition"),
    (Attribute::ContentEncoding, "content-encoding"),
    (Attribute::ContentLanguage, "content-language"),
    (Attribute::ContentType, "content-type"),
    (Attribute::CacheControl, "cache-control"),
    (Attribute::StorageClass, "storage-class"),
];

/// Maximum length of a symbolic link's target on Linux. Some file systems allow only a quarter of
/// this.
const LONGEST_LINK: usize = 4095;

/// Maximum length of the header line, in bytes. Without a limit, anyone with write access to the
/// directory could exhaust a reader's memory with a huge file that has no line break.
const LONGEST_HEAD: u64 = 1 << 20;

/// A random id that is unique to one write. Used in file names and as the `ETag`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tag(u128);

impl Tag {
    pub(crate) fn random() -> Self {
        let half = || u128::from(getrandom::u64().expect("the operating system has randomness"));
        Self((half() << 64) | half())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let digits = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        digits.then(|| u128::from_str_radix(text, 16).ok().map(Self))?
    }

    pub(crate) fn e_tag(self) -> String {
        format!("\"{self}\"")
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct Head {
    /// The size of the body in bytes.
    size: u64,
    attributes: BTreeMap<String, String>,
    /// The key that the version was written under. Not every writer records it.
    key: Option<String>,
}

#[derive(Debug)]
pub(crate) struct StoredVersion {
    /// `None` if the version is stored as a link, in which case `read` holds all of it.
    file: Option<File>,
    meta: Metadata,
    /// The bytes read so far, from the start of the version.
    read: Vec<u8>,
    /// The offset of the body.
    start: u64,
    head: Head,
}

/// An encoded version (header and body) that is ready to be written.
pub(crate) struct NewVersion(PutPayload);

impl NewVersion {
    pub(crate) fn new(key: &str, body: PutPayload, attributes: &Attributes) -> Result<Self, Error> {
        let head = Head {
            size: body.content_length() as u64,
            attributes: encode(attributes)?,
            key: Some(key.to_owned()),
        };
        let line = serde_json::to_string(&head).map_err(generic)? + "\n";
        if line.len() as u64 > LONGEST_HEAD {
            return Err(Error::NotSupported { source: "the attributes exceed 1 MiB".into() });
        }
        Ok(Self([line.into()].into_iter().chain(body).collect()))
    }

    /// Writes the version to `path`. Returns the file that the caller must sync, if there is one.
    ///
    /// If `links` is set, a small version is stored as the target of a symbolic link. That saves a
    /// sync, because on local file systems, syncing the directory also makes link targets durable.
    pub(crate) fn write(&self, path: &Path, links: bool) -> io::Result<Option<File>> {
        // Fall back to a file if the target is too long for this file system or contains a NUL
        // byte.
        let link = || symlink(OsStr::from_bytes(&Bytes::from(self.0.clone())), path);
        if links && self.0.content_length() <= LONGEST_LINK && link().is_ok() {
            // macOS applies the umask to a link, which could keep other users from reading it.
            if cfg!(target_vendor = "apple") {
                let _ = chmodat(CWD, path, Mode::from_raw_mode(0o444), AtFlags::SYMLINK_NOFOLLOW);
            }
            return Ok(None);
        }
        let mut file = File::create_new(path)?;
        self.0.iter().try_for_each(|chunk| file.write_all(chunk))?;
        // Make the file readable by every user who can enter the directory. Ignore failures: on a
        // file system without modes, no permission is needed.
        let _ = file.set_permissions(Permissions::from_mode(0o444));
        Ok(Some(file))
    }
}

impl StoredVersion {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        match fs::read_link(path) {
            Ok(target) => {
                let meta = fs::symlink_metadata(path)?;
                Ok(Self::parse(None, meta, target.into_os_string().into_vec()))
            }
            // The version is a file, not a link.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Self::open_file(path),
            Err(error) => Err(error),
        }
    }

    fn open_file(path: &Path) -> io::Result<Self> {
        // `NONBLOCK` keeps `open` from waiting for a writer if the path is a named pipe.
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
        // The cast is lossless: these flags are small positive numbers on every Unix.
        let file = OpenOptions::new().read(true).custom_flags(flags.bits() as i32).open(path)?;
        let meta = file.metadata()?;
        if !meta.is_file() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "not a plain file"));
        }
        let (mut reader, mut read) = (BufReader::new(file), Vec::new());
        reader.by_ref().take(LONGEST_HEAD).read_until(b'\n', &mut read)?;
        // Keep what is already buffered, so that a small body needs no second read.
        read.extend(reader.buffer());
        Ok(Self::parse(Some(reader.into_inner()), meta, read))
    }

    /// Parses the header line. If it's missing or invalid, the version counts as incomplete.
    fn parse(file: Option<File>, meta: Metadata, read: Vec<u8>) -> Self {
        let end = read.iter().position(|byte| *byte == b'\n');
        let parsed = end.and_then(|end| Some((end, serde_json::from_slice(&read[..end]).ok()?)));
        let (start, head) = match parsed {
            Some((end, head)) => (end as u64 + 1, head),
            None => (0, Head { size: u64::MAX, ..Head::default() }),
        };
        Self { file, meta, read, start, head }
    }

    /// Returns whether the version is complete. If it isn't, the body is whatever part exists.
    pub(crate) fn is_whole(&self) -> bool {
        self.head.size == self.size()
    }

    /// Returns the actual size of the body, in bytes.
    fn size(&self) -> u64 {
        self.meta.len().saturating_sub(self.start)
    }

    pub(crate) fn object_meta(&self, location: object_store::path::Path, tag: Tag) -> ObjectMeta {
        let (last_modified, e_tag) = (last_modified(&self.meta), Some(tag.e_tag()));
        ObjectMeta { location, last_modified, size: self.size(), e_tag, version: None }
    }

    pub(crate) fn body(&self, range: Range<u64>) -> io::Result<Bytes> {
        let (start, end) = (self.start + range.start, self.start + range.end);
        let to_usize = |number: u64| usize::try_from(number).map_err(io::Error::other);
        if let Some(read) = self.read.get(to_usize(start)?..to_usize(end)?) {
            return Ok(read.to_vec().into());
        }
        // Reserve fallibly, since a failed allocation would otherwise abort the process.
        let length = to_usize(end - start)?;
        let mut body = Vec::new();
        body.try_reserve_exact(length)?;
        body.resize(length, 0);
        let file = self.file.as_ref().ok_or(io::ErrorKind::UnexpectedEof)?;
        file.read_exact_at(&mut body, start)?;
        Ok(body.into())
    }

    /// Returns the key that the version was written under, if it records one.
    pub(crate) fn key(&self) -> Option<&str> {
        self.head.key.as_deref()
    }

    pub(crate) fn attributes(&self) -> Attributes {
        decode(&self.head.attributes)
    }
}

pub(crate) fn last_modified(meta: &Metadata) -> DateTime<Utc> {
    let nanoseconds = u32::try_from(meta.mtime_nsec()).unwrap_or_default();
    DateTime::from_timestamp(meta.mtime(), nanoseconds).unwrap_or_default()
}

fn encode(attributes: &Attributes) -> Result<BTreeMap<String, String>, Error> {
    let name = |it: &Attribute| match (it, NAMES.iter().find(|(known, _)| known == it)) {
        (Attribute::Metadata(name), _) => Ok(format!("metadata:{name}")),
        (_, Some((_, name))) => Ok((*name).to_owned()),
        _ => Err(Error::NotSupported { source: format!("the attribute {it:?}").into() }),
    };
    attributes.iter().map(|(attribute, value)| Ok((name(attribute)?, value.to_string()))).collect()
}

/// Decodes attributes, ignoring unknown names, which a newer release may have written.
fn decode(encoded: &BTreeMap<String, String>) -> Attributes {
    let attribute = |name: &str| match name.strip_prefix("metadata:") {
        Some(name) => Some(Attribute::Metadata(name.to_owned().into())),
        None => NAMES.into_iter().find(|(_, known)| *known == name).map(|(it, _)| it),
    };
    encoded.iter().filter_map(|(name, value)| Some((attribute(name)?, value.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_without_a_line_break_is_not_read_to_its_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(4 * LONGEST_HEAD).unwrap();

        let version = StoredVersion::open(file.path()).unwrap();

        assert!(!version.is_whole());
        assert!((version.read.len() as u64) < 2 * LONGEST_HEAD);
    }

    #[test]
    fn attributes_that_no_reader_would_take_are_not_written() {
        let value = "x".repeat(LONGEST_HEAD as usize);
        let attributes = Attributes::from_iter([(Attribute::ContentType, value)]);
        assert!(NewVersion::new("a", PutPayload::new(), &attributes).is_err());
    }

    #[test]
    fn attributes_survive_and_unknown_ones_are_ignored() {
        let attributes = Attributes::from_iter([
            (Attribute::ContentType, "application/json"),
            (Attribute::Metadata("content-type".into()), "other"),
            (Attribute::Metadata("metadata:a".into()), ""),
        ]);
        let mut encoded = encode(&attributes).unwrap();
        assert_eq!(encoded.len(), 3);
        encoded.insert("from-a-newer-version".to_owned(), "x".to_owned());
        assert_eq!(decode(&encoded), attributes);
    }
}
