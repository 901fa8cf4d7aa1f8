//! Makes the file system deterministic by simulating file times, directory order, free space and `/proc`.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::mem::offset_of;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::{Mutex, PoisonError};

use libc::{DIR, c_char, c_int, c_long, dirent64, mode_t, off_t};

use crate::descriptors::{self, DescriptionKind};
use crate::libc_calls::{libc_result, real};
use crate::world::{random_in, read_clock};
use crate::{MICROSECOND, MILLISECOND, scheduler};

const SYNC_LATENCY: Range<u64> = 300 * MICROSECOND..2 * MILLISECOND;
const DISK_BYTES: u64 = 64 << 30;
const BLOCK_BYTES: u64 = 4096;
const MEMINFO: &str = "MemTotal: 8388608 kB\n";

/// The sorted entries of each open directory, and the number already read.
static LISTINGS: Mutex<BTreeMap<usize, (Vec<dirent64>, usize)>> = Mutex::new(BTreeMap::new());

pub unsafe fn open(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    match CStr::from_ptr(path).to_bytes() {
        b"/proc/meminfo" => {
            let fd = libc::memfd_create(c"meminfo".as_ptr(), libc::MFD_CLOEXEC);
            libc::pwrite(fd, MEMINFO.as_ptr().cast(), MEMINFO.len(), 0);
            fd
        }
        name if describes_machine(name) => libc_result(Err(libc::ENOENT)),
        _ if flags & libc::O_CREAT == 0 => real::open(path, flags, mode),
        _ => descriptors::simulate(DescriptionKind::WritableFile, touch(real::open(path, flags, mode))),
    }
}

/// RocksDB reads a random UUID from `/proc` through a C++ stream, which bypasses [`open`].
pub unsafe fn open_stream(path: *const c_char, mode: *const c_char) -> *mut libc::FILE {
    let is_hidden = describes_machine(CStr::from_ptr(path).to_bytes());
    real::fopen64(if is_hidden { c"".as_ptr() } else { path }, mode)
}

fn describes_machine(path: &[u8]) -> bool {
    path.starts_with(b"/proc/") || path.starts_with(b"/sys/")
}

/// Sets a file's times from the simulated clock, because garbage collection depends on them.
pub unsafe fn touch(fd: c_int) -> c_int {
    if fd >= 0 {
        libc::futimens(fd, [read_clock(libc::CLOCK_REALTIME); 2].as_ptr());
    }
    fd
}

/// Only simulates the latency of fsync. The shim of `scripts/chaos` records what would survive a power loss.
pub unsafe fn sync(fd: c_int) -> c_int {
    touch(fd);
    scheduler::sleep(random_in(SYNC_LATENCY));
    0
}

/// Simulates fallocate without reserving real space.
pub unsafe fn allocate(fd: c_int, mode: c_int, end: off_t) -> c_int {
    let mut stat: libc::stat = std::mem::zeroed();
    libc::fstat(fd, &raw mut stat);
    if mode == 0 && end > stat.st_size { libc::ftruncate(fd, end) } else { 0 }
}

/// Simulates statvfs. Each directory is its own disk, filled only by its files; sparse files count in full.
pub unsafe fn measure_disk(path: *const c_char, disk: *mut libc::statvfs) -> c_int {
    if real::statvfs(path, disk) != 0 {
        return -1;
    }
    let entries = std::fs::read_dir(OsStr::from_bytes(CStr::from_ptr(path).to_bytes())).into_iter().flatten().flatten();
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let used: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    let disk = &mut *disk;
    let free = DISK_BYTES.saturating_sub(used) / BLOCK_BYTES;
    (disk.f_bsize, disk.f_frsize, disk.f_blocks) = (BLOCK_BYTES, BLOCK_BYTES, DISK_BYTES / BLOCK_BYTES);
    (disk.f_bfree, disk.f_bavail) = (free, free);
    0
}

pub unsafe fn next_entry(dir: *mut DIR) -> *mut dirent64 {
    let mut listings = LISTINGS.lock().unwrap_or_else(PoisonError::into_inner);
    let (entries, count) = listings.entry(dir.addr()).or_insert_with(|| (sorted_entries(dir), 0));
    *count += 1;
    entries.get_mut(*count - 1).map_or(std::ptr::null_mut(), std::ptr::from_mut)
}

unsafe fn sorted_entries(dir: *mut DIR) -> Vec<dirent64> {
    let mut entries = Vec::new();
    while let Some(entry) = std::ptr::NonNull::new(real::readdir64(dir)) {
        // A real entry ends after its name and may be shorter than the struct, so copy only `d_reclen` bytes.
        let mut copy: dirent64 = std::mem::zeroed();
        (&raw mut copy).cast::<u8>().copy_from(entry.as_ptr().cast(), (*entry.as_ptr()).d_reclen.into());
        entries.push(copy);
    }
    entries.sort_by(|a, b| CStr::from_ptr(a.d_name.as_ptr()).cmp(CStr::from_ptr(b.d_name.as_ptr())));
    entries
}

/// Sorts the result of one getdents64, which has all entries of a directory with up to some hundred.
pub unsafe fn sort_records(buffer: *mut u8, length: c_long) -> c_long {
    let Ok(bytes @ 1..) = usize::try_from(length) else { return length };
    let buffer = std::slice::from_raw_parts_mut(buffer, bytes);
    let mut rest = &*buffer;
    let mut records = Vec::new();
    while let Some(&[low, high]) = rest.get(offset_of!(dirent64, d_reclen)..offset_of!(dirent64, d_type)) {
        records.extend(rest.split_off(..usize::from(u16::from_ne_bytes([low, high]))));
    }
    records.sort_by_key(|record| &record[offset_of!(dirent64, d_name)..]);
    let sorted = records.concat();
    buffer.copy_from_slice(&sorted);
    length
}

pub unsafe fn close_dir(dir: *mut DIR) -> c_int {
    LISTINGS.lock().unwrap_or_else(PoisonError::into_inner).remove(&dir.addr());
    real::closedir(dir)
}
