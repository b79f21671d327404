//! Parses `/etc/fstab` and `/proc/self/mounts`, which have the same format. See `fstab(5)`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use crate::file_system::BUCKETS;

/// The types of network and cluster file systems, without any `fuse.` prefix.
///
/// Unknown types aren't shares. Nor are 9p and virtiofs, through which a virtual machine or Docker
/// Desktop sees its host's local directories.
const SHARES: &[&str] = &[
    "afs",
    "aznfs",
    "beegfs",
    "ceph",
    "ceph-fuse",
    "cifs",
    "efs",
    "gfs2",
    "glusterfs",
    "gpfs",
    "juicefs",
    "lustre",
    "mfs",
    "mfsmount",
    "moosefs",
    "nfs",
    "nfs4",
    "ocfs2",
    "panfs",
    "pvfs2",
    "s3files",
    "seaweedfs",
    "smb3",
    "smbfs",
    "sshfs",
    "weed",
    "wekafs",
];

/// One line of a table.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) point: PathBuf,
    /// Whether the file system is a known kind of network share or mounted bucket.
    pub(crate) is_share: bool,
}

/// Returns the mounts in `table`, in order. Skips comments, swap space and incomplete lines.
pub(crate) fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|&byte| byte == b'\n').filter_map(parse_line).collect()
}

/// Returns whether the `source` of a mount of the bare type `fuse` is probably a bucket.
///
/// GKE mounts a bucket under its name, or all buckets under `_`. These are Google's rules for a
/// name, which include Amazon's and Azure's.
pub(crate) fn looks_like_bucket(source: &str) -> bool {
    let is_punctuation = |letter: char| "-_.".contains(letter);
    let is_allowed = |letter| matches!(letter, 'a'..='z' | '0'..='9') || is_punctuation(letter);
    let is_name = source.len() >= 3
        && source.chars().all(is_allowed)
        && source.trim_matches(is_punctuation) == source;
    source == "_" || is_name && source != "fuse" && !SHARES.contains(&source)
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
    let source = String::from_utf8_lossy(fields.next()?);
    let point = unescape(fields.next()?);
    let types = String::from_utf8_lossy(fields.next()?);
    if source.starts_with('#') || !point.is_absolute() {
        return None;
    }
    Some(Mount { point, is_share: types.split(',').any(|kind| is_share(kind, &source)) })
}

fn is_share(kind: &str, source: &str) -> bool {
    let name = match kind {
        // In the older notation for FUSE, the source names the program, as in `sshfs#host:/srv`.
        "fuse" | "fuse3" => match source.split_once('#') {
            Some((program, _)) => program.rsplit('/').next().unwrap_or(program),
            None => source,
        },
        _ => kind.trim_prefix("fuse."),
    };
    // Mountpoint has another name in `/etc/fstab` than once it's mounted.
    SHARES.contains(&name) || BUCKETS.contains(&name) || name == "mount-s3"
}

/// Decodes octal escapes, such as `\040` for a space.
fn unescape(field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    let mut rest = field;
    loop {
        rest = match rest {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', after @ ..] => {
                path.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                after
            }
            [byte, after @ ..] => {
                path.push(*byte);
                after
            }
            [] => return OsString::from_vec(path).into(),
        };
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn shares(table: &[u8]) -> Vec<PathBuf> {
        parse(table).into_iter().filter(|mount| mount.is_share).map(|mount| mount.point).collect()
    }

    #[test]
    fn share_is_found_however_its_line_is_written() {
        for line in [
            "nas:/srv /mnt/a nfs defaults 0 0",
            "  nas:/srv\t\t/mnt/a \tnfs4\tnoauto,_netdev",
            "nas:/srv /mnt/a nfs\r\n",
            "nas:/srv /mnt//a/ nfs defaults 0 0 # the locks",
            "nas:/srv /mnt/\\141 nfs4,nfs defaults",
            "# Jos\u{e9}'s share\n\n//nas/my\\040files /mnt/a cifs guest 0 0\n",
            "ana@nas:/srv /mnt/a fuse.sshfs defaults 0 0",
            "sshfs#ana@nas:/srv /mnt/a fuse defaults 0 0",
            "mfsmount /mnt/a fuse defaults 0 0",
            "fs-0123:/ /mnt/a efs _netdev,tls 0 0",
            "fs-0123:/ /mnt/a s3files _netdev 0 0",
            "lake /mnt/a gcsfuse rw,_netdev 0 0",
            "s3://lake/ /mnt/a mount-s3 _netdev,nosuid,nodev,rw 0 0",
            "lake /mnt/a fuse.s3fs _netdev 0 0",
            "remote:lake /mnt/a rclone rw 0 0",
            "/usr/local/bin/goofys#lake /mnt/a fuse _netdev 0 0",
            "blobfuse2 /mnt/a fuse3 defaults,_netdev 0 0",
        ] {
            assert_eq!(shares(line.as_bytes()), [Path::new("/mnt/a")], "{line}");
        }
    }

    #[test]
    fn other_lines_are_no_shares() {
        for line in [
            "#nas:/srv /mnt/a nfs defaults 0 0",
            " \t# /mnt/a nfs",
            "nas:/srv /mnt/a",
            "nas:/srv none nfs",
            "UUID=0a1b /mnt/nfs ext4 _netdev 0 2",
            "nfs /mnt/a tmpfs defaults",
            "nfsd /proc/fs/nfsd nfsd rw 0 0",
            "host /mnt/a virtiofs rw 0 0",
            "C:\\134 /mnt/c 9p rw 0 0",
            "/srv /mnt/a fuse.bindfs defaults",
            "bindfs#/srv /mnt/a fuse defaults",
        ] {
            assert!(shares(line.as_bytes()).is_empty(), "{line}");
        }
    }

    #[test]
    fn only_a_name_that_a_bucket_could_have_looks_like_one() {
        for source in ["lake", "shop-prod_2", "assets.example.com", "007", "_"] {
            assert!(looks_like_bucket(source), "{source}");
        }
        let programs = ["fuse", "ceph-fuse", "mfsmount"];
        let others = ["/dev/fuse", "nas:/srv", "JuiceFS:vol", "mfs#nas", "Lake", "-lake", "ab", ""];
        for source in programs.into_iter().chain(others) {
            assert!(!looks_like_bucket(source), "{source}");
        }
    }

    #[test]
    fn mount_point_may_have_any_bytes() {
        let point = OsString::from_vec(b"/my share\t\\/\xe9\xe9\\9\\777\\04".to_vec());
        let table = b"# caf\xe9\nnas:/ /my\\040share\\011\\134/\xe9\\351\\9\\777\\04 nfs";
        assert_eq!(shares(table), [point]);
    }
}
