//! `lockstep PROGRAM [ARGUMENT...]` runs a program and its children in the simulation. `LOCKSTEP_SEED` chooses the run,
//! and `LOCKSTEP_TURN_NS` says how long a thread computes between two waits.
//!
//! The temporary folder of a failed run stays. The last line on stderr has the hash of the run's trace.
#![allow(unsafe_code, reason = "std cannot set the attributes of a process")]

use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, io};

fn main() -> io::Result<ExitCode> {
    let words: Vec<OsString> = env::args_os().skip(1).collect();
    let (program, arguments) = words.split_first().ok_or_else(|| io::Error::other("lockstep takes a program"))?;
    let runs = env::temp_dir().join(format!("roost-lockstep-{}", unsafe { libc::getuid() }));
    // Paths end up in messages and in the state, so equal runs need the same folder, one after the other.
    let name = BuildHasherDefault::<DefaultHasher>::default().hash_one((arguments, env::var_os("LOCKSTEP_SEED")));
    let folder = runs.join(format!("{name:016x}"));
    let _lock = lock_empty_folder(&folder)?;
    let _core = claim_core(&runs);
    let status = Command::new(program)
        .args(arguments)
        .env("LD_PRELOAD", find_library()?)
        .env("LOCKSTEP_WORLD", prepare_process()?)
        .env("TMPDIR", &folder)
        .stdin(Stdio::null())
        .status()?;
    if status.success() {
        fs::remove_dir_all(&folder)?;
    }
    Ok(ExitCode::from(status.code().unwrap_or(1) as u8))
}

fn lock_empty_folder(folder: &Path) -> io::Result<File> {
    loop {
        fs::create_dir_all(folder)?;
        let lock = match File::open(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        lock.lock()?;
        // The last holder may have removed it, or left its files.
        if fs::metadata(folder).map(|found| found.ino()).ok() != Some(lock.metadata()?.ino()) {
            continue;
        }
        if fs::read_dir(folder)?.next().is_none() {
            return Ok(lock);
        }
        fs::remove_dir_all(folder)?;
    }
}

/// The loader would only warn, and run the program in real time.
fn find_library() -> io::Result<PathBuf> {
    let library = env::current_exe()?.with_file_name("libroost_lockstep.so");
    if !library.is_file() || library.to_string_lossy().contains([' ', ':']) {
        return Err(io::Error::other(format!("{} must exist, at a path without blanks or colons", library.display())));
    }
    Ok(library)
}

/// A turn passes several times as quickly on one core. Prefers a core that no other run has.
fn claim_core(runs: &Path) -> Option<File> {
    let lock = |core| File::create(runs.join(format!("core-{core}"))).ok().filter(|file| file.try_lock().is_ok());
    unsafe {
        let mut cores: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&cores), &raw mut cores);
        let current = libc::sched_getcpu() as usize;
        let allowed = (0..libc::CPU_SETSIZE as usize).filter(|core| libc::CPU_ISSET(*core, &cores));
        let (core, lock) = [current].into_iter().chain(allowed).find_map(|core| Some((core, lock(core)?))).unzip();
        libc::CPU_ZERO(&mut cores);
        libc::CPU_SET(core.unwrap_or(current), &mut cores);
        libc::sched_setaffinity(0, size_of_val(&cores), &raw const cores);
        lock
    }
}

/// Sets what the children inherit, and returns the path of their shared memory.
fn prepare_process() -> io::Result<String> {
    unsafe {
        // Some hash tables and RocksDB's skip lists depend on addresses.
        if libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) < 0 {
            eprintln!("lockstep: addresses stay random here, so a seed may not repeat its run");
        }
        // A thread that gets the turn then lets the giver fall asleep first.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 });
        match libc::memfd_create(c"lockstep".as_ptr(), libc::MFD_CLOEXEC) {
            ..0 => Err(io::Error::last_os_error()),
            fd => Ok(format!("/proc/{}/fd/{fd}", std::process::id())),
        }
    }
}
