//! Replaces the data of a stopped node inside its directory, which may be a mount point.
//!
//! The name of the folder with the new data says how far the replacement has come. A crash while the folder is being
//! written changes nothing. After a later crash, the next restore or the node's start completes the replacement.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use roost_raft::restore::in_use;
use roost_raft::storage::fence::FENCE;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// The new data is being written.
const WRITING: &str = "restore.writing";
/// The new data is complete, and the old data is being moved to [`OLD`].
const COMPLETE: &str = "restore.complete";
/// The old data is out of the way, and the new data is being moved to its place.
const MOVING: &str = "restore.moving";
const OLD: &str = "restore.old";
/// What belongs to one disk of one cluster. Everything else stays, such as `lost+found` and the operator's files.
const DATA: [&str; 4] = ["db", "snapshots", "synced.mark", FENCE];

/// The result of [`replace`].
#[derive(Debug)]
pub struct Replaced<T> {
    pub made: T,
    /// The folder with the old data, if there was any.
    pub old: Option<PathBuf>,
}

/// Returns whether the directory has the data of a node.
pub fn has_data(dir: &Path) -> bool {
    DATA.iter().chain(&[COMPLETE, MOVING]).any(|name| dir.join(name).exists())
}

/// Fails if a node runs on the directory, or if its data is being replaced.
pub fn check_unused(dir: &Path) -> io::Result<()> {
    if dir.exists() { exclusive(dir).map(drop) } else { Ok(()) }
}

/// Prepares the directory for a node. No restore can begin while the returned file is open.
pub fn claim(dir: &Path) -> io::Result<File> {
    fs::create_dir_all(dir)?;
    let held = lock(dir, FlockOperation::NonBlockingLockShared, "is being restored; start the node afterwards")?;
    complete(dir)?;
    remove(&dir.join(WRITING))?;
    make_private(dir)?;
    Ok(held)
}

/// The data has hashes of passwords. In a directory of another owner, such as a pod's volume, its folders are closed.
fn make_private(dir: &Path) -> io::Result<()> {
    if !close_to_others(dir) {
        for folder in ["db", "snapshots"].map(|name| dir.join(name)) {
            fs::create_dir_all(&folder)?;
            close_to_others(&folder);
        }
    }
    Ok(())
}

/// Returns whether it could. A folder with the sticky bit, such as /tmp, is meant to be shared.
fn close_to_others(folder: &Path) -> bool {
    let is_own = |found: fs::Metadata| found.uid() == rustix::process::geteuid().as_raw() && found.mode() & 0o1000 == 0;
    folder.metadata().is_ok_and(is_own) && fs::set_permissions(folder, Permissions::from_mode(0o700)).is_ok()
}

/// Lets `make` write a node's data into a new folder, and then puts that data in the place of the old one. The old data
/// is still in `dir` while `make` runs. If `make` fails, nothing is changed.
pub fn replace<T>(dir: &Path, make: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<Replaced<T>> {
    let is_new = !dir.exists();
    fs::create_dir_all(dir)?;
    let _held = exclusive(dir)?;
    close_to_others(dir);
    complete(dir)?;
    let writing = dir.join(WRITING);
    remove(&writing)?;
    let made = make(&writing).inspect_err(|_| {
        // If this fails too, the next attempt removes the rest.
        let _ = remove(&writing).and_then(|()| if is_new { fs::remove_dir(dir) } else { Ok(()) });
    })?;
    // The node must be able to use what root has restored for it.
    let owner = dir.metadata()?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 {
        give_away(&writing, &owner)?;
    }
    sync(&writing)?;
    rename(&writing, &dir.join(COMPLETE))?;
    let old = complete(dir)?;
    make_private(dir)?;
    if is_new {
        sync(&dir.join(".."))?;
    }
    Ok(Replaced { made, old })
}

fn give_away(path: &Path, owner: &fs::Metadata) -> io::Result<()> {
    if path.symlink_metadata()?.is_dir() {
        names_in(path)?.iter().try_for_each(|name| give_away(&path.join(name), owner))?;
    }
    std::os::unix::fs::lchown(path, Some(owner.uid()), Some(owner.gid()))
}

/// Returns the free bytes of the directory's file system.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

/// Removes a folder with its content, if it exists.
pub fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn exclusive(dir: &Path) -> io::Result<File> {
    const BUSY: &str = "is in use by a running node or by another restore; stop it first";
    let held = lock(dir, FlockOperation::NonBlockingLockExclusive, BUSY)?;
    // Nodes of released versions lock only their database.
    if in_use(dir)? { Err(busy(dir, BUSY)) } else { Ok(held) }
}

fn lock(dir: &Path, operation: FlockOperation, why: &str) -> io::Result<File> {
    let held = File::open(dir)?;
    match flock(&held, operation) {
        Err(Errno::WOULDBLOCK) => Err(busy(dir, why)),
        // Some file systems cannot lock a directory. The database's own lock remains.
        _ => Ok(held),
    }
}

fn busy(dir: &Path, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, format!("{} {why}", dir.display()))
}

/// Does what is left of a replacement whose new data is complete. Returns the folder with the old data.
fn complete(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut kept = None;
    while step(dir, &mut kept)? {}
    Ok(kept)
}

/// Makes the next durable change, which depends only on what is in the directory. Returns whether there was one.
fn step(dir: &Path, kept: &mut Option<PathBuf>) -> io::Result<bool> {
    let [whole, moving, old] = [COMPLETE, MOVING, OLD].map(|name| dir.join(name));
    if whole.exists() {
        let mut taken = names_in(&whole)?.into_iter().chain(DATA.map(OsString::from));
        match taken.find(|name| dir.join(name).symlink_metadata().is_ok()) {
            Some(name) => fs::create_dir_all(&old).and_then(|()| rename(&dir.join(&name), &old.join(&name)))?,
            None => rename(&whole, &moving)?,
        }
    } else if moving.exists() {
        match names_in(&moving)?.first() {
            Some(name) => rename(&moving.join(name), &dir.join(name))?,
            None => fs::remove_dir(&moving).and_then(|()| sync(dir))?,
        }
    } else if old.exists() {
        rename(&old, kept.insert(name_for_old_data(dir)))?;
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn name_for_old_data(dir: &Path) -> PathBuf {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let mut names = (now_s..).map(|seconds| dir.join(format!("replaced-{seconds}")));
    names.find(|name| !name.exists()).unwrap_or_default()
}

fn names_in(folder: &Path) -> io::Result<Vec<OsString>> {
    fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let named = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot move {} to {}: {error}", from.display(), to.display()))
    };
    fs::rename(from, to).map_err(named)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(sync)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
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
        let mut names: Vec<String> = names_in(dir).unwrap().into_iter().map(|n| n.into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_old_data_is_kept_inside_and_other_files_stay() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir(dir.join("lost+found")).unwrap();
        assert!(!has_data(dir));
        assert_eq!(replace(dir, |new| write(new, "first")).unwrap().old, None);
        assert_eq!(sorted_names(dir), ["db", "lost+found", "synced.mark"]);
        let first = replace(dir, |new| write(new, "second")).unwrap().old.unwrap();
        let second = replace(dir, |new| write(new, "third")).unwrap().old.unwrap();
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
        // What a killed attempt leaves.
        write(&dir.join(WRITING), "half").unwrap();
        replace(&dir, |new| fs::create_dir(new).and_then(|()| write(new, "new"))).unwrap();
        assert_eq!(read(&dir), ["new"; 2]);
    }

    #[test]
    fn a_node_completes_a_replacement_that_was_cut_off_after_any_step() {
        for steps in 0.. {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path();
            write(dir, "old").unwrap();
            write(&dir.join(COMPLETE), "new").unwrap();
            let is_cut_off = (0..steps).all(|_| step(dir, &mut None).unwrap());
            assert!(has_data(dir));
            drop(claim(dir).unwrap());
            let names = sorted_names(dir);
            assert!(names.len() == 3 && names[1].starts_with("replaced-"), "{steps}: {names:?}");
            assert_eq!([read(dir), read(&dir.join(&names[1]))], [["new"; 2], ["old"; 2]], "{steps}");
            if !is_cut_off {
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
        let refused = replace(dir, |new| write(new, "new").map(|()| claim(dir).unwrap_err())).unwrap().made;
        assert!(refused.to_string().contains("is being restored"), "{refused}");
    }
}
