//! Detects the kind of file system that the store is on, and works around the caches of network
//! file systems.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::fsync;
use rustix::io::Errno;

use crate::error::{DirectoryError, found};

/// Programs that mount a bucket as a directory. In `/proc/self/mountinfo`, the program's name
/// appears either in the file system type, after `fuse.`, or as the mount source.
pub(crate) const BUCKETS: &[&str] =
    &["s3fs", "rclone", "gcsfuse", "goofys", "geesefs", "blobfuse", "blobfuse2", "mountpoint-s3"];

#[derive(Debug)]
pub(crate) struct FileSystem {
    /// Whether the file system is local to this machine. Unknown file systems count as remote.
    pub(crate) is_local: bool,
    /// The type and source of a remote mount. Falls back to the device number.
    pub(crate) mount: String,
}

impl FileSystem {
    /// Identifies the file system that contains `root`. Fails if it's a mounted bucket.
    pub(crate) fn of(root: &Path, meta: &Metadata) -> Result<Self, DirectoryError> {
        let is_local = is_local(root);
        let mount = if is_local { None } else { mount(meta) };
        match mount.as_deref().and_then(bucket) {
            Some(program) => Err(DirectoryError::MountedBucket(root.to_owned(), program)),
            None => Ok(Self { is_local, mount: mount.unwrap_or_else(|| meta.dev().to_string()) }),
        }
    }

    /// Returns whether directory listings may be stale until this machine changes an entry.
    pub(crate) fn may_have_stale_listings(&self) -> bool {
        self.mount.starts_with("fuse.sshfs ")
    }

    /// Returns the metadata of `path` without following links, or `None` if it doesn't exist.
    ///
    /// Network file system clients cache negative lookups (NFS for up to a minute), even if another
    /// host has since created the file. Callers rely on `None` being accurate, so after a miss we
    /// invalidate the cached lookup and try again.
    pub(crate) fn look_up(&self, path: &Path) -> io::Result<Option<Metadata>> {
        let first = found(fs::symlink_metadata(path))?;
        if first.is_some() || self.is_local {
            return Ok(first);
        }
        let Some(parent) = path.parent() else { return Ok(None) };

        // Opening a directory makes NFS ask the server whether it changed, and if so, drop its
        // cached entries.
        if found(File::open(parent))?.is_none() {
            return Ok(None);
        }
        // FUSE and SMB drop a negative lookup when a call is about to create that name. `hard_link`
        // gets that far even without write permission. It then always fails, because a directory
        // can't be linked into itself.
        let _ = fs::hard_link(parent, path);

        found(fs::symlink_metadata(path))
    }
}

/// Returns whether `path` is a mount point. Linux reports this since 5.8, without contacting a
/// server.
#[cfg(target_os = "linux")]
pub(crate) fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Returns whether a different file system is mounted at `path`.
#[cfg(not(target_os = "linux"))]
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.dev());
    matches!((device(path), path.parent().and_then(device)), (Some(own), Some(above)) if own != above)
}

/// Makes `file` durable, like [`File::sync_all`].
///
/// On macOS, `sync_all` uses `F_FULLFSYNC`, which SMB mounts refuse. We then fall back to `fsync`,
/// as Go does.
///
/// # Errors
///
/// Fails if the file system can't write the file, or supports neither call.
#[doc(hidden)]
pub fn sync_file(file: &File) -> io::Result<()> {
    match file.sync_all() {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => Ok(fsync(file)?),
        result => result,
    }
}

/// Returns whether `root` is on a local file system. Unknown file systems count as remote.
#[cfg(target_os = "linux")]
fn is_local(root: &Path) -> bool {
    /// Magic numbers of bcachefs, btrfs, ext2 to ext4, F2FS, overlayfs, ramfs, tmpfs, XFS and ZFS.
    /// See `statfs(2)` and the kernel's `magic.h`.
    const LOCAL: [i64; 9] = [
        0xca45_1a4e,
        0x9123_683e,
        0xef53,
        0xf2f5_2010,
        0x794c_7630,
        0x8584_58f6,
        0x0102_1994,
        0x5846_5342,
        0x2fc1_2fc1,
    ];
    #[allow(clippy::unnecessary_cast, reason = "its type differs by machine")]
    rustix::fs::statfs(root).is_ok_and(|found| LOCAL.contains(&(found.f_type as i64)))
}

/// Returns whether `root` is on APFS or HFS+.
#[cfg(target_vendor = "apple")]
fn is_local(root: &Path) -> bool {
    let name = rustix::fs::statfs(root).map(|found| found.f_fstypename.map(|letter| letter as u8));
    name.is_ok_and(|name| name.starts_with(b"apfs\0") || name.starts_with(b"hfs\0"))
}

#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
fn is_local(_root: &Path) -> bool {
    false
}

/// Looks up the mount's file system type and source in `/proc/self/mountinfo`.
#[cfg(target_os = "linux")]
fn mount(meta: &Metadata) -> Option<String> {
    let device = format!("{}:{}", rustix::fs::major(meta.dev()), rustix::fs::minor(meta.dev()));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    // Drop the last field, the mount options, because they differ between clients.
    Some(mount.split_once(" - ")?.1.rsplit_once(' ')?.0.to_owned())
}

#[cfg(not(target_os = "linux"))]
fn mount(_meta: &Metadata) -> Option<String> {
    None
}

fn bucket(mount: &str) -> Option<&'static str> {
    let (kind, source) = mount.split_once(' ')?;
    let program = if kind == "fuse" { source } else { kind.strip_prefix("fuse.")? };
    BUCKETS.iter().copied().find(|name| *name == program)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The mount strings were taken from rclone 1.75, s3fs 1.90 and sshfs 3.7.
    #[test]
    fn mounted_buckets_are_recognised_by_name() {
        assert_eq!(bucket("fuse.rclone remote:locks"), Some("rclone"));
        assert_eq!(bucket("fuse.s3fs s3fs"), Some("s3fs"));
        assert_eq!(bucket("fuse mountpoint-s3"), Some("mountpoint-s3"));
        assert_eq!(bucket("fuse.sshfs host:/srv"), None);
        assert_eq!(bucket("ext4 /dev/goofys"), None);
    }
}
