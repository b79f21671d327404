//! Keeps a new store away from the places where an unmounted network share would go unnoticed,
//! and off a mount that is probably a bucket.
//!
//! A share's mount point exists even when nothing is mounted on it. A host that failed to mount the
//! share would keep a store of its own there, on its local disk. A directory *inside* the share is
//! missing on such a host, so opening it fails.
//!
//! A store that is already in use is never refused, because its users couldn't move it without
//! stopping. Only Linux lists its mounts in a file, so other systems refuse nothing.

use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};

use object_store::Result;

use crate::error::{DirectoryError, file_error};
use crate::file_system::FileSystem;
use crate::mount_table::{self, Mount, looks_like_bucket};
use crate::object::is_object;

/// The folder in which leaselock keeps its own objects. It remains when they are deleted.
const OWN_FOLDER: &str = ".leaselock";
/// How many directories to read below each top-level folder, when looking for an object. In a
/// store, nearly every path leads to one. A share may have millions of other directories.
const MAX_READS_PER_FOLDER: u32 = 20;

/// Fails if `root`, an existing canonical path, must not become a new store.
pub(crate) fn check_existing(root: &Path, file_system: &FileSystem) -> Result<()> {
    if root.join(OWN_FOLDER).exists() {
        return Ok(());
    }
    let Some(mounted) = read_table("/proc/self/mounts") else { return Ok(()) };
    let is_in_use = || has_objects(root).map_err(|error| file_error(root, error));

    if let Some(source) = file_system.mount.strip_prefix("fuse ")
        && looks_like_bucket(source)
        && !is_in_use()?
    {
        return Err(DirectoryError::ProbablyBucket(root.to_owned(), source.to_owned()).into());
    }
    if !file_system.is_local && is_mount_point_of_share(root, &mounted) && !is_in_use()? {
        return Err(DirectoryError::ShareMountPoint(root.to_owned()).into());
    }
    if fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_none()) {
        return refuse_unmounted_share(root, &mounted);
    }
    Ok(())
}

/// Fails if creating the missing directory `root` would put it on the local disk, although it
/// belongs on a share.
pub(crate) fn check_missing(root: &Path) -> Result<()> {
    let Some(mounted) = read_table("/proc/self/mounts") else { return Ok(()) };
    let root = std::path::absolute(root).map_err(|error| file_error(root, error))?;
    refuse_unmounted_share(&resolve(&root), &mounted)
}

fn refuse_unmounted_share(root: &Path, mounted: &[Mount]) -> Result<()> {
    let listed = read_table("/etc/fstab").unwrap_or_default();
    match unmounted_share(root, &listed, mounted, resolve) {
        Some(mount_point) => {
            Err(DirectoryError::ShareNotMounted { root: root.to_owned(), mount_point }.into())
        }
        None => Ok(()),
    }
}

fn read_table(path: &str) -> Option<Vec<Mount>> {
    fs::read(path).ok().map(|table| mount_table::parse(&table))
}

fn is_mount_point_of_share(root: &Path, mounted: &[Mount]) -> bool {
    // A later mount hides an earlier one, such as the automounter's.
    mounted.iter().rfind(|mount| mount.point == root).is_some_and(|mount| mount.is_share)
}

/// Returns the mount point of a `listed` share that would contain `root` if it were mounted.
fn unmounted_share(
    root: &Path,
    listed: &[Mount],
    mounted: &[Mount],
    resolve: impl Fn(&Path) -> PathBuf,
) -> Option<PathBuf> {
    // In a chroot, the table may not list `/`.
    let is_mounted =
        |path: &Path| path == Path::new("/") || mounted.iter().any(|mount| mount.point == path);
    // Don't resolve the path of a mounted share: that would hang if its server is down.
    let unmounted = listed.iter().filter(|mount| mount.is_share && !is_mounted(&mount.point));
    let points: Vec<_> = unmounted.map(|mount| resolve(&mount.point)).collect();

    // Stop at the mount that `root` is on. A share further up doesn't affect it.
    let mut on_same_mount = root.ancestors().take_while(|path| !is_mounted(path));
    on_same_mount.find(|path| points.iter().any(|point| point == path)).map(Path::to_owned)
}

/// Resolves the symbolic links in the part of the absolute `path` that exists.
fn resolve(path: &Path) -> PathBuf {
    match (fs::canonicalize(path), path.parent(), path.file_name()) {
        (Ok(real), ..) => real,
        (Err(_), Some(parent), Some(name)) => resolve(parent).join(name),
        (Err(_), ..) => path.to_owned(),
    }
}

/// Returns whether `root` has objects of its own, rather than those of a store further down.
fn has_objects(root: &Path) -> io::Result<bool> {
    Ok(subdirectories(root)?.into_iter().any(leads_to_object))
}

/// Searches `folder` depth first. Skips unreadable directories, such as other users'.
fn leads_to_object(folder: PathBuf) -> bool {
    let mut pending = vec![folder];
    for _ in 0..MAX_READS_PER_FOLDER {
        let Some(directory) = pending.pop() else { break };
        if is_object(&directory) {
            return true;
        }
        if !directory.join(OWN_FOLDER).exists() {
            pending.extend(subdirectories(&directory).unwrap_or_default());
        }
    }
    false
}

fn subdirectories(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let is_directory = |entry: &DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    Ok(entries.into_iter().filter(is_directory).map(|entry| entry.path()).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn table(text: &str) -> Vec<Mount> {
        mount_table::parse(text.as_bytes())
    }

    #[test]
    fn only_the_top_of_a_known_share_is_refused() {
        let mounted = table(
            "/dev/sda1 / ext4
            nas:/a /mnt/a nfs4
            systemd-1 /mnt/auto autofs
            nas:/b /mnt/auto nfs4
            nas:/c /mnt/hidden nfs4
            tmpfs /mnt/hidden tmpfs
            host /mnt/volume virtiofs",
        );
        for root in ["/mnt/a", "/mnt/auto"] {
            assert!(is_mount_point_of_share(Path::new(root), &mounted), "{root}");
        }
        for root in ["/", "/mnt", "/mnt/a/locks", "/mnt/ab", "/mnt/hidden", "/mnt/volume"] {
            assert!(!is_mount_point_of_share(Path::new(root), &mounted), "{root}");
        }
    }

    #[test]
    fn unmounted_share_covers_its_directories_up_to_another_mount() {
        let listed = table(
            "nas:/a /mnt/a/ nfs
            nas:/b /mnt/b nfs
            nas:/c /mnt/b/c nfs
            /dev/sdb1 /mnt/disk ext4",
        );
        let mounted = table("/dev/sda1 / ext4\nnas:/b /mnt/b nfs4\ntmpfs /mnt/a/tmp tmpfs");
        let resolve = |path: &Path| {
            assert_ne!(path, Path::new("/mnt/b"), "a mounted share may hang");
            path.to_owned()
        };
        for (root, share) in [
            ("/mnt/a", Some("/mnt/a")),
            ("/mnt/a/team/locks", Some("/mnt/a")),
            ("/mnt/b/c/locks", Some("/mnt/b/c")),
            ("/mnt", None),
            ("/mnt/ab", None),
            ("/mnt/a/tmp/locks", None),
            ("/mnt/b/locks", None),
            ("/mnt/disk", None),
        ] {
            let found = unmounted_share(Path::new(root), &listed, &mounted, resolve);
            assert_eq!(found.as_deref(), share.map(Path::new), "{root}");
        }
    }

    #[test]
    fn share_may_be_listed_by_a_symbolic_link() {
        let temporary = tempfile::tempdir().unwrap();
        let top = temporary.path().canonicalize().unwrap();
        fs::create_dir(top.join("real")).unwrap();
        symlink("real", top.join("link")).unwrap();
        let share = |name: &str| [Mount { point: top.join(name), is_share: true }];

        let root = resolve(&top.join("link/missing/locks"));
        assert_eq!(root, top.join("real/missing/locks"));
        assert_eq!(unmounted_share(&root, &share("link"), &[], resolve), Some(top.join("real")));
        assert_eq!(unmounted_share(&root, &share("link"), &share("real"), resolve), None);
    }

    #[test]
    fn only_its_own_objects_make_a_directory_a_store() {
        let root = tempfile::tempdir().unwrap();
        let create = |path: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        };
        let reference = format!("now.{}", "0".repeat(32));

        create("notes.txt");
        create("books/C#/now.txt");
        create("locks/.leaselock/x");
        create(&format!("locks/x.lock#/{reference}"));
        for number in 0..2 * MAX_READS_PER_FOLDER {
            create(&format!("photos/{number}/a.jpg"));
        }
        assert!(!has_objects(root.path()).unwrap());

        create(&format!("pay/2027/01/1.lock#/{reference}"));
        assert!(has_objects(root.path()).unwrap());
    }
}
