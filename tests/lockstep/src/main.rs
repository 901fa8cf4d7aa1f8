//! `lockstep PROGRAM [ARGUMENT...]` runs a program and its children in the simulation. `LOCKSTEP_SEED` selects the run,
//! and `LOCKSTEP_TURN_NS` is the simulated time that a thread computes between two waits.
//!
//! The temporary directory of a failed run is kept. The last line on stderr has the hash of the run's trace.
#![allow(unsafe_code, reason = "std cannot set the attributes of a process")]

use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, io};

fn main() -> io::Result<ExitCode> {
    let argv: Vec<OsString> = env::args_os().skip(1).collect();
    let (program, arguments) = argv.split_first().ok_or_else(|| io::Error::other("lockstep takes a program"))?;
    let runs_dir = env::temp_dir().join(format!("roost-lockstep-{}", unsafe { libc::getuid() }));
    // Paths end up in messages and in the state, so identical runs must use the same directory, one at a time.
    let name = BuildHasherDefault::<DefaultHasher>::default().hash_one((arguments, env::var_os("LOCKSTEP_SEED")));
    let dir = runs_dir.join(format!("{name:016x}"));
    let _lock = lock_empty_dir(&dir)?;
    let _core = pin_to_core(&runs_dir);
    let status = Command::new(program)
        .args(arguments)
        .env("LD_PRELOAD", find_library()?)
        .env("LOCKSTEP_WORLD", prepare_process()?)
        .env("TMPDIR", &dir)
        // jemalloc would start its thread before the simulation can schedule it.
        .env("MALLOC_CONF", "background_thread:false")
        .stdin(Stdio::null())
        .status()?;
    if status.success() {
        fs::remove_dir_all(&dir)?;
    }
    Ok(ExitCode::from(status.code().unwrap_or(1) as u8))
}

fn lock_empty_dir(dir: &Path) -> io::Result<File> {
    loop {
        fs::create_dir_all(dir)?;
        let lock = match File::open(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        lock.lock()?;
        // The previous lock holder may have removed the directory, or left files in it.
        if fs::metadata(dir).map(|metadata| metadata.ino()).ok() != Some(lock.metadata()?.ino()) {
            continue;
        }
        if fs::read_dir(dir)?.next().is_none() {
            return Ok(lock);
        }
        fs::remove_dir_all(dir)?;
    }
}

/// Fails if the library cannot be preloaded: the loader would only warn, and run the program unsimulated.
fn find_library() -> io::Result<PathBuf> {
    let library = env::current_exe()?.with_file_name("libroost_lockstep.so");
    if !library.is_file() || library.to_string_lossy().contains([' ', ':']) {
        return Err(io::Error::other(format!("{} must exist, at a path without blanks or colons", library.display())));
    }
    Ok(library)
}

/// Thread switches are several times faster on a single core. Prefers a core that no other run uses.
fn pin_to_core(runs_dir: &Path) -> Option<File> {
    let lock = |core| File::create(runs_dir.join(format!("core-{core}"))).ok().filter(|file| file.try_lock().is_ok());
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

/// Sets the process attributes that the children inherit, and returns the path of their shared memory.
fn prepare_process() -> io::Result<String> {
    unsafe {
        // Some hash tables and RocksDB's skip lists depend on addresses.
        if libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) < 0 {
            eprintln!("lockstep: addresses stay random here, so a seed may not repeat its run");
        }
        // With SCHED_BATCH, a woken thread does not preempt the waker, which is about to sleep anyway.
        libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 });
        match libc::memfd_create(c"lockstep".as_ptr(), libc::MFD_CLOEXEC) {
            ..0 => Err(io::Error::last_os_error()),
            // Slashes pad the pid, because the length of a variable shifts addresses.
            fd => Ok(format!("/proc{:/>8}/fd/{fd}", std::process::id())),
        }
    }
}
