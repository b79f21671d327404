//! The properties of a directory's file system that matter for locks.

use std::fs::Metadata;
use std::path::Path;
use std::time::Duration;

use crate::types::error::{Error, ErrorKind};

/// The clock of local file systems advances at least this often.
const TICK: Duration = Duration::from_millis(10);
/// The tick of file systems without fractions of a second: 2 s on FAT, 1 s on many others.
const COARSE_TICK: Duration = Duration::from_secs(2);

/// Programs that mount a bucket as a directory. `/proc/self/mountinfo` shows them as the type after `fuse.`,
/// or as the source.
#[cfg(target_os = "linux")]
const BUCKETS: &[&str] =
    &["s3fs", "rclone", "gcsfuse", "goofys", "geesefs", "blobfuse", "blobfuse2", "mountpoint-s3"];

#[derive(Clone, Copy, Debug)]
pub(super) struct FileSystem {
    /// Whether the file system is local to this machine. Unknown file systems count as remote.
    pub(super) is_local: bool,
    /// Whether listings may be outdated until this machine changes a name.
    pub(super) lists_late: bool,
    /// How far timestamps may be behind.
    pub(super) tick: Duration,
}

impl FileSystem {
    /// # Errors
    ///
    /// [`UnfitStore`](ErrorKind::UnfitStore): two writers can win at once, because the directory is a mounted
    /// bucket.
    pub(super) fn of(root: &Path, meta: &Metadata, fractions: bool) -> Result<Self, Error> {
        let is_local = is_local(root);
        let kind = if is_local { None } else { kind(meta) };
        if let Some(bucket) = kind.as_deref().and_then(bucket) {
            let message = format!(
                "{} is a bucket mounted by {bucket}, where several writers can win at once",
                root.display()
            );
            let hint = "use the bucket directly: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or \
                        az://CONTAINER/PREFIX";
            return Err(Error::new(ErrorKind::UnfitStore, message).with_hint(hint));
        }
        Ok(Self {
            is_local,
            lists_late: kind.is_some_and(|kind| kind.starts_with("fuse.sshfs ")),
            tick: if fractions { TICK } else { COARSE_TICK },
        })
    }
}

#[cfg(target_os = "linux")]
pub(crate) fn is_local(root: &Path) -> bool {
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
    #[allow(
        clippy::unnecessary_cast,
        clippy::useless_conversion,
        reason = "its type differs by machine"
    )]
    let is_known = |kind: rustix::fs::StatFs| LOCAL.contains(&(kind.f_type as i64));
    rustix::fs::statfs(root).is_ok_and(is_known)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn is_local(_root: &Path) -> bool {
    false
}

/// The type and the source of the file system, from `/proc/self/mountinfo`.
#[cfg(target_os = "linux")]
pub(super) fn kind(meta: &Metadata) -> Option<String> {
    use std::os::unix::fs::MetadataExt;

    let device = format!("{}:{}", rustix::fs::major(meta.dev()), rustix::fs::minor(meta.dev()));
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device))?;
    Some(mount.split_once(" - ")?.1.to_owned())
}

#[cfg(not(target_os = "linux"))]
pub(super) fn kind(_meta: &Metadata) -> Option<String> {
    None
}

#[cfg(target_os = "linux")]
fn bucket(kind: &str) -> Option<&'static str> {
    let (kind, rest) = kind.split_once(' ')?;
    let source = rest.split(' ').next()?;
    let is_it = |name: &&&str| {
        kind.strip_prefix("fuse.") == Some(**name) || kind == "fuse" && source == **name
    };
    BUCKETS.iter().find(is_it).copied()
}

#[cfg(not(target_os = "linux"))]
fn bucket(_kind: &str) -> Option<&'static str> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// These lines come from rclone 1.75, s3fs 1.90 and sshfs 3.7.
    #[test]
    fn mounted_buckets_are_recognised_by_name() {
        assert_eq!(bucket("fuse.rclone remote:locks rw,user_id=0,group_id=0"), Some("rclone"));
        assert_eq!(bucket("fuse.s3fs s3fs rw,user_id=0,group_id=0"), Some("s3fs"));
        assert_eq!(bucket("fuse mountpoint-s3 rw,user_id=0"), Some("mountpoint-s3"));
        assert_eq!(bucket("fuse.sshfs host:/srv rw,user_id=0,group_id=0"), None);
        assert_eq!(bucket("ext4 /dev/goofys rw"), None);
    }
}
