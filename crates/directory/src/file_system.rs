//! The properties of a directory's file system that matter for locks.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::{DirectoryError, found};

/// Programs that mount a bucket as a directory. `/proc/self/mountinfo` shows them as the type after `fuse.`,
/// or as the source.
const BUCKETS: &[&str] =
    &["s3fs", "rclone", "gcsfuse", "goofys", "geesefs", "blobfuse", "blobfuse2", "mountpoint-s3"];

#[derive(Debug)]
pub(crate) struct FileSystem {
    /// Whether the file system is local to this machine. Unknown file systems count as remote.
    pub(crate) is_local: bool,
    /// The type and the source of a remote file system, or else the number of its device.
    pub(crate) mount: String,
}

impl FileSystem {
    /// Refuses a mounted bucket.
    pub(crate) fn of(root: &Path, meta: &Metadata) -> Result<Self, DirectoryError> {
        let is_local = is_local(root);
        let mount = if is_local { None } else { mount(meta) };
        match mount.as_deref().and_then(bucket) {
            Some(program) => Err(DirectoryError::MountedBucket(root.to_owned(), program)),
            None => Ok(Self { is_local, mount: mount.unwrap_or_else(|| meta.dev().to_string()) }),
        }
    }

    /// Whether listings may be outdated until this machine changes a name.
    pub(crate) fn lists_late(&self) -> bool {
        self.mount.starts_with("fuse.sshfs ")
    }

    /// The metadata of `path`, without following a link. `None` if there is no such name.
    ///
    /// The client of a share remembers that a name was missing, on NFS for up to a minute, although another host
    /// may have created it since. Callers act on an absence, so we make the client forget that, and ask again.
    pub(crate) fn look_up(&self, path: &Path) -> io::Result<Option<Metadata>> {
        let first = found(fs::symlink_metadata(path))?;
        if first.is_some() || self.is_local {
            return Ok(first);
        }
        let Some(parent) = path.parent() else { return Ok(None) };

        // When a directory is opened, NFS asks the server whether it has changed, and if so forgets its names.
        if found(File::open(parent))?.is_none() {
            return Ok(None);
        }
        // FUSE and SMB forget a missing name when a call is about to create it. This call gets that far even
        // without the right to write, and then always fails, because no directory can be linked into itself.
        let _ = fs::hard_link(parent, path);

        found(fs::symlink_metadata(path))
    }
}

/// Whether something is mounted at `path`. Linux tells that since version 5.8, and without asking a server.
#[cfg(target_os = "linux")]
pub(crate) fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::STATX_DONT_SYNC;
    statx(CWD, path, flags, StatxFlags::empty())
        .is_ok_and(|status| status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Whether another file system is mounted at `path`.
#[cfg(not(target_os = "linux"))]
pub(crate) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::symlink_metadata(path).ok().map(|meta| meta.dev());
    matches!((device(path), path.parent().and_then(device)), (Some(own), Some(above)) if own != above)
}

/// Whether `root` is on a file system of this machine. Unknown file systems count as remote, and so do all
/// outside Linux.
fn is_local(root: &Path) -> bool {
    /// bcachefs, btrfs, ext2 to ext4, F2FS, overlayfs, ramfs, tmpfs, XFS, ZFS: `statfs(2)` and the kernel's
    /// `magic.h`.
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
    #[cfg(target_os = "linux")]
    let kind = |root| rustix::fs::statfs(root).ok().map(|found| found.f_type as i64);
    #[cfg(not(target_os = "linux"))]
    let kind = |_| None::<i64>;
    kind(root).is_some_and(|kind| LOCAL.contains(&kind))
}

/// The type and the source of the file system, from `/proc/self/mountinfo`.
#[cfg(target_os = "linux")]
fn mount(meta: &Metadata) -> Option<String> {
    let device = format!("{}:{}", rustix::fs::major(meta.dev()), rustix::fs::minor(meta.dev()));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    // The options come last, and differ between clients.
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

    /// These lines come from rclone 1.75, s3fs 1.90 and sshfs 3.7.
    #[test]
    fn mounted_buckets_are_recognised_by_name() {
        assert_eq!(bucket("fuse.rclone remote:locks"), Some("rclone"));
        assert_eq!(bucket("fuse.s3fs s3fs"), Some("s3fs"));
        assert_eq!(bucket("fuse mountpoint-s3"), Some("mountpoint-s3"));
        assert_eq!(bucket("fuse.sshfs host:/srv"), None);
        assert_eq!(bucket("ext4 /dev/goofys"), None);
    }
}
