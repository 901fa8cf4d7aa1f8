//! Replaces the data of a stopped node inside its directory, which may be a mount point.
//!
//! The name of the staging subdirectory records the progress of the replacement. A crash while it is being written
//! changes nothing. After any later crash, the next restore or node startup finishes the replacement.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use roost_raft::restore::is_in_use;
use roost_raft::storage::fence::FENCE_FILE;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// The new data is being written.
const WRITING_DIR: &str = "restore.writing";
/// The new data is complete, and the old data is being moved to [`OLD_DIR`].
const COMPLETE_DIR: &str = "restore.complete";
/// The old data has been moved aside, and the new data is being moved into place.
const MOVING_DIR: &str = "restore.moving";
const OLD_DIR: &str = "restore.old";
/// The entries that make up a node's data. All others, such as `lost+found` and the operator's files, are left alone.
const DATA_ENTRIES: [&str; 4] = ["db", "snapshots", "synced.mark", FENCE_FILE];
const STICKY_BIT: u32 = 0o1000;

#[derive(Debug)]
pub struct ReplaceOutcome<T> {
    pub output: T,
    /// The directory that now holds the old data, if there was any.
    pub old_dir: Option<PathBuf>,
}

/// An entry that cannot be examined counts as present.
pub fn has_data(dir: &Path) -> bool {
    DATA_ENTRIES.iter().chain(&[COMPLETE_DIR, MOVING_DIR]).any(|name| dir.join(name).try_exists().unwrap_or(true))
}

/// Fails if a node runs on the directory, or if its data is being replaced.
pub fn check_unused(dir: &Path) -> io::Result<()> {
    if dir.try_exists()? { lock_exclusive(dir).map(drop) } else { Ok(()) }
}

/// Prepares the directory for a node. No restore can begin while the returned file is open.
pub fn claim(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let file = lock(dir, FlockOperation::NonBlockingLockShared, "is being restored; start the node afterwards")?;
    finish_replace(dir)?;
    remove(&dir.join(WRITING_DIR))?;
    make_private(dir)?;
    Ok(file)
}

/// Hides the data, which includes password hashes, from other users. If `dir` has another owner, as a pod's volume
/// does, its subdirectories are restricted instead.
fn make_private(dir: &Path) -> io::Result<()> {
    if !restrict_to_owner(dir) {
        for path in ["db", "snapshots"].map(|name| dir.join(name)) {
            fs::create_dir_all(&path)?;
            restrict_to_owner(&path);
        }
    }
    Ok(())
}

/// Sets mode 0700, and returns whether that succeeded. Skips sticky directories such as /tmp, which are shared.
fn restrict_to_owner(path: &Path) -> bool {
    let is_owned =
        |meta: fs::Metadata| meta.uid() == rustix::process::geteuid().as_raw() && meta.mode() & STICKY_BIT == 0;
    path.metadata().is_ok_and(is_owned) && fs::set_permissions(path, Permissions::from_mode(0o700)).is_ok()
}

/// Calls `populate` to write a node's data into a staging directory, and then swaps it in. The old data is still in
/// `dir` while `populate` runs. If `populate` fails, nothing is changed.
pub fn replace<T>(dir: &Path, populate: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<ReplaceOutcome<T>> {
    let is_new = !dir.try_exists()?;
    fs::create_dir_all(dir)?;
    let _lock = lock_exclusive(dir)?;
    restrict_to_owner(dir);
    finish_replace(dir)?;
    let writing = dir.join(WRITING_DIR);
    remove(&writing)?;
    let output = populate(&writing).inspect_err(|_| {
        // If this fails too, the next attempt removes the rest.
        let _ = remove(&writing).and_then(|()| if is_new { fs::remove_dir(dir) } else { Ok(()) });
    })?;
    // After a restore by root, hand the files to the directory's owner, so that the node can open them.
    let owner = dir.metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        chown_recursive(&writing, &owner)?;
    }
    sync_dir(&writing)?;
    rename_durably(&writing, &dir.join(COMPLETE_DIR))?;
    let old_dir = finish_replace(dir)?;
    make_private(dir)?;
    if is_new {
        sync_dir(&dir.join(".."))?;
    }
    Ok(ReplaceOutcome { output, old_dir })
}

fn chown_recursive(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        list_dir(path)?.iter().try_for_each(|name| chown_recursive(&path.join(name), owner))?;
    }
    std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()))
}

pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Removes a directory recursively, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn lock_exclusive(dir: &Path) -> io::Result<File> {
    const BUSY: &str = "is in use by a running node or by another restore; stop it first";
    let file = lock(dir, FlockOperation::NonBlockingLockExclusive, BUSY)?;
    // The file system may not lock directories, so check the database's lock too.
    if is_in_use(dir)? { Err(busy_error(dir, BUSY)) } else { Ok(file) }
}

fn lock(dir: &Path, operation: FlockOperation, reason: &str) -> io::Result<File> {
    let file = File::open(dir)?;
    match flock(&file, operation) {
        Err(Errno::WOULDBLOCK) => Err(busy_error(dir, reason)),
        // Some file systems cannot lock a directory. The database's own lock remains.
        _ => Ok(file),
    }
}

fn busy_error(dir: &Path, reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, format!("{} {reason}", dir.display()))
}

/// Finishes a replacement whose new data is fully written. Returns the directory that holds the old data.
fn finish_replace(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut old_data = None;
    while replace_step(dir, &mut old_data)? {}
    Ok(old_data)
}

/// Performs the next durable step, which depends only on the directory's contents. Returns false if none is left.
fn replace_step(dir: &Path, old_data: &mut Option<PathBuf>) -> io::Result<bool> {
    let [complete, moving, old] = [COMPLETE_DIR, MOVING_DIR, OLD_DIR].map(|name| dir.join(name));
    if complete.try_exists()? {
        let present = list_dir(dir)?;
        let mut names = list_dir(&complete)?.into_iter().chain(DATA_ENTRIES.map(OsString::from));
        match names.find(|name| present.contains(name)) {
            Some(name) => fs::create_dir_all(&old).and_then(|()| rename_durably(&dir.join(&name), &old.join(&name)))?,
            None => rename_durably(&complete, &moving)?,
        }
    } else if moving.try_exists()? {
        match list_dir(&moving)?.first() {
            Some(name) => rename_durably(&moving.join(name), &dir.join(name))?,
            None => fs::remove_dir(&moving).and_then(|()| sync_dir(dir))?,
        }
    } else if old.try_exists()? {
        rename_durably(&old, old_data.insert(old_data_path(dir)))?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn old_data_path(dir: &Path) -> PathBuf {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let mut names = (now_s..).map(|seconds| dir.join(format!("replaced-{seconds}")));
    names.find(|name| !name.exists()).unwrap_or_default()
}

fn list_dir(path: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    let add_context = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot move {} to {}: {error}", from.display(), to.display()))
    };
    fs::rename(from, to).map_err(add_context)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync_dir)
}

fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, content: &str) -> io::Result<()> {
        fs::create_dir_all(dir.join("db"))?;
        fs::write(dir.join("db/rows"), content)?;
        fs::write(dir.join("synced.mark"), content)
    }

    fn read(dir: &Path) -> [String; 2] {
        ["db/rows", "synced.mark"].map(|name| fs::read_to_string(dir.join(name)).unwrap())
    }

    fn sorted_names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = list_dir(dir).unwrap().into_iter().map(|n| n.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_old_data_is_kept_inside_and_other_files_stay() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir(dir.join("lost+found")).unwrap();
        assert!(!has_data(dir));
        assert_eq!(replace(dir, |new| write(new, "first")).unwrap().old_dir, None);
        assert_eq!(sorted_names(dir), ["db", "lost+found", "synced.mark"]);
        let first = replace(dir, |new| write(new, "second")).unwrap().old_dir.unwrap();
        let second = replace(dir, |new| write(new, "third")).unwrap().old_dir.unwrap();
        assert_eq!([read(&first), read(&second), read(dir)], [["first"; 2], ["second"; 2], ["third"; 2]]);
        assert!(first.parent() == Some(dir) && dir.join("lost+found").exists());
    }

    #[test]
    fn the_directory_is_private_or_else_its_folders() {
        for (mode, private) in [(0o755, ""), (0o1777, "db")] {
            let [started, restored] = [(); 2].map(|()| tempfile::tempdir().unwrap());
            for home in [&started, &restored] {
                fs::set_permissions(home, Permissions::from_mode(mode)).unwrap();
            }
            claim(started.path()).unwrap();
            replace(restored.path(), |new| write(new, "new")).unwrap();
            for home in [started, restored] {
                assert_eq!(home.path().join(private).metadata().unwrap().mode() & 0o777, 0o700);
            }
        }
    }

    #[test]
    fn a_failure_changes_nothing() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("node");
        let failing = |new: &Path| write(new, "half").and(Err::<(), _>(io::Error::other("no")));
        assert!(replace(&dir, failing).is_err() && !dir.exists());
        write(&dir, "old").unwrap();
        assert!(replace(&dir, failing).is_err());
        assert_eq!(sorted_names(&dir), ["db", "synced.mark"]);
        // Simulate the leftovers of a killed attempt.
        write(&dir.join(WRITING_DIR), "half").unwrap();
        replace(&dir, |new| fs::create_dir(new).and_then(|()| write(new, "new"))).unwrap();
        assert_eq!(read(&dir), ["new"; 2]);
    }

    #[test]
    fn a_node_completes_a_replacement_that_was_cut_off_after_any_step() {
        for steps in 0.. {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path();
            write(dir, "old").unwrap();
            write(&dir.join(COMPLETE_DIR), "new").unwrap();
            let interrupted = (0..steps).all(|_| replace_step(dir, &mut None).unwrap());
            assert!(has_data(dir));
            drop(claim(dir).unwrap());
            let names = sorted_names(dir);
            assert!(names.len() == 3 && names[1].starts_with("replaced-"), "{steps}: {names:?}");
            assert_eq!([read(dir), read(&dir.join(&names[1]))], [["new"; 2], ["old"; 2]], "{steps}");
            if !interrupted {
                assert!(steps > 5);
                return;
            }
        }
    }

    #[test]
    fn a_node_and_a_restore_exclude_each_other() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        let node = claim(dir).unwrap();
        assert!(replace(dir, |new| write(new, "new")).unwrap_err().to_string().contains("in use"));
        drop(node);
        let refused = replace(dir, |new| write(new, "new").map(|()| claim(dir).unwrap_err())).unwrap().output;
        assert!(refused.to_string().contains("is being restored"), "{refused}");
    }
}
