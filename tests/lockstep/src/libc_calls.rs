//! The interposed libc functions. Variadic ones have fixed parameters here, as Linux passes integers the same way.

use std::ffi::CStr;
use std::net::SocketAddrV4;
use std::slice::{from_raw_parts, from_raw_parts_mut};

use libc::{
    CLOCK_REALTIME, DIR, c_char, c_int, c_long, c_uint, c_void, clockid_t, dirent64, epoll_event, mode_t, off_t, pid_t,
    pthread_cond_t, pthread_mutex_t, pthread_rwlock_t, pthread_t, sockaddr_in, socklen_t, timespec,
};

use crate::descriptors::{self, Description, DescriptionKind, simulate};
use crate::threads::{self, StartRoutine, await_condition, deadline, retry_while_busy};
use crate::world::{nanoseconds, now, random, read_clock};
use crate::{MICROSECOND, MILLISECOND, NEVER, SysResult, epoll, files, processes, scheduler};

const CORES: usize = 2;

type CStrings = *const *const c_char;

/// Exports each function, and makes the original that it shadows available in `real`.
macro_rules! interpose {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $result:ty $body:block)*) => {
        $(#[unsafe(no_mangle)]
        #[allow(invalid_runtime_symbol_definitions, reason = "`open` has a fixed third parameter")]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            if scheduler::is_simulated() $body else { real::$name($($argument),*) }
        })*

        #[allow(non_snake_case, reason = "one name is of C++")]
        pub mod real {
            use std::sync::atomic::{AtomicPtr, Ordering::Relaxed};

            use super::*;

            $(pub unsafe fn $name($($argument: $type),*) -> $result {
                static NEXT: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
                if NEXT.load(Relaxed).is_null() {
                    NEXT.store(libc::dlsym(libc::RTLD_NEXT, concat!(stringify!($name), "\0").as_ptr().cast()), Relaxed);
                }
                type Function = unsafe extern "C" fn($($type),*) -> $result;
                std::mem::transmute::<*mut c_void, Function>(NEXT.load(Relaxed))($($argument),*)
            })*
        }
    };
}

interpose! {
    fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
        // Only logging and jemalloc read the other clocks, and they must not affect a run.
        if clock == libc::CLOCK_MONOTONIC {
            scheduler::count_clock_read();
        }
        store(time, read_clock(clock))
    }
    fn gettimeofday(time: *mut libc::timeval, zone: *mut c_void) -> c_int {
        let timespec { tv_sec, tv_nsec } = read_clock(CLOCK_REALTIME);
        store(time, libc::timeval { tv_sec, tv_usec: tv_nsec / 1000 })
    }
    fn time(copy: *mut i64) -> i64 {
        store(copy, read_clock(CLOCK_REALTIME).tv_sec);
        read_clock(CLOCK_REALTIME).tv_sec
    }
    fn usleep(duration: c_uint) -> c_int { sleep(u64::from(duration) * MICROSECOND) }
    fn nanosleep(duration: *const timespec, remaining: *mut timespec) -> c_int { sleep(nanoseconds(&*duration)) }
    fn clock_nanosleep(clock: clockid_t, flags: c_int, time: *const timespec, remaining: *mut timespec) -> c_int {
        sleep(if flags == 0 { nanoseconds(&*time) } else { deadline(clock, time).saturating_sub(now()) })
    }

    fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize { fill_randomly(buffer, length) }
    // std::random_device::_M_getval, from which RocksDB takes the ids of its files.
    fn _ZNSt13random_device9_M_getvalEv(device: *mut c_void) -> c_uint { random() as c_uint }
    fn getpid() -> pid_t { pid_t::MAX - pid_t::from(scheduler::current_process()) }
    fn sched_getcpu() -> c_int { 0 }
    fn sched_getaffinity(pid: pid_t, length: usize, cores: *mut u8) -> c_int {
        cores.write_bytes(0, length);
        store(cores, (1 << CORES) - 1)
    }
    fn get_nprocs() -> c_int { CORES as c_int }

    fn syscall(number: c_long, a: c_long, b: c_long, c: c_long, d: c_long, e: c_long, f: c_long) -> c_long {
        match number {
            libc::SYS_futex => libc_result(threads::futex(a as _, b as _, c as _, d as _)),
            libc::SYS_getrandom => fill_randomly(a as _, b as _) as c_long,
            libc::SYS_write => descriptors::write(a as _, b as _, c as _) as c_long,
            libc::SYS_getdents64 => files::sort_records(b as _, real::syscall(number, a, b, c, d, e, f)),
            _ => real::syscall(number, a, b, c, d, e, f),
        }
    }
    fn sched_yield() -> c_int { sleep(20 * MICROSECOND) }
    fn pthread_create(id: *mut pthread_t, attr: *const libc::pthread_attr_t, run: StartRoutine, arg: *mut c_void)
        -> c_int { threads::create(id, attr, run, arg) }
    fn pthread_join(id: pthread_t, result: *mut *mut c_void) -> c_int {
        retry_while_busy(|| libc::pthread_tryjoin_np(id, result))
    }
    fn pthread_mutex_lock(lock: *mut pthread_mutex_t) -> c_int {
        retry_while_busy(|| libc::pthread_mutex_trylock(lock))
    }
    fn pthread_rwlock_rdlock(lock: *mut pthread_rwlock_t) -> c_int {
        retry_while_busy(|| libc::pthread_rwlock_tryrdlock(lock))
    }
    fn pthread_rwlock_wrlock(lock: *mut pthread_rwlock_t) -> c_int {
        retry_while_busy(|| libc::pthread_rwlock_trywrlock(lock))
    }
    fn pthread_cond_wait(cond: *mut pthread_cond_t, lock: *mut pthread_mutex_t) -> c_int {
        await_condition(cond, lock, NEVER)
    }
    fn pthread_cond_timedwait(cond: *mut pthread_cond_t, lock: *mut pthread_mutex_t, until: *const timespec) -> c_int {
        await_condition(cond, lock, deadline(CLOCK_REALTIME, until))
    }
    fn pthread_cond_signal(cond: *mut pthread_cond_t) -> c_int { signal_condition(cond, 1) }
    fn pthread_cond_broadcast(cond: *mut pthread_cond_t) -> c_int { signal_condition(cond, usize::MAX) }

    fn posix_spawnp(
        pid: *mut pid_t, program: *const c_char, files: *const c_void, attr: *const c_void,
        argv: CStrings, env: CStrings
    ) -> c_int {
        let start = |env| real::posix_spawnp(pid, program, files, attr, argv, env);
        processes::spawn(pid, CStr::from_ptr(program), env, start)
    }
    fn fork() -> pid_t { processes::abort_run("fork is not simulated") }
    fn execvp(program: *const c_char, argv: CStrings) -> c_int { processes::exec(program, argv) }
    fn kill(pid: pid_t, signal: c_int) -> c_int { processes::kill(pid, signal) }
    fn waitpid(pid: pid_t, status: *mut c_int, options: c_int) -> pid_t { processes::waitpid(pid, status, options) }
    fn _exit(code: c_int) -> ! {
        processes::leave();
        real::_exit(code)
    }

    fn open(path: *const c_char, flags: c_int, mode: mode_t) -> c_int { files::open(path, flags, mode) }
    fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int { files::open(path, flags, mode) }
    fn fopen64(path: *const c_char, mode: *const c_char) -> *mut libc::FILE { files::open_stream(path, mode) }
    fn fsync(fd: c_int) -> c_int { files::sync(fd) }
    fn fdatasync(fd: c_int) -> c_int { files::sync(fd) }
    fn fallocate(fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int { files::allocate(fd, mode, at + length) }
    fn fallocate64(fd: c_int, mode: c_int, at: off_t, length: off_t) -> c_int { files::allocate(fd, mode, at + length) }
    fn statvfs(path: *const c_char, disk: *mut libc::statvfs) -> c_int { files::measure_disk(path, disk) }
    fn statvfs64(path: *const c_char, disk: *mut libc::statvfs) -> c_int { files::measure_disk(path, disk) }
    fn readdir(dir: *mut DIR) -> *mut dirent64 { files::next_entry(dir) }
    fn readdir64(dir: *mut DIR) -> *mut dirent64 { files::next_entry(dir) }
    fn closedir(dir: *mut DIR) -> c_int { files::close_dir(dir) }

    fn close(fd: c_int) -> c_int {
        descriptors::before_close(fd);
        real::close(fd)
    }
    fn fclose(file: *mut libc::FILE) -> c_int {
        descriptors::before_close(libc::fileno(file));
        real::fclose(file)
    }
    fn read(fd: c_int, buffer: *mut c_void, length: usize) -> isize { descriptors::read(fd, buffer, length, 0) }
    fn recv(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize {
        descriptors::read(fd, buffer, length, flags)
    }
    fn write(fd: c_int, bytes: *const c_void, length: usize) -> isize { descriptors::write(fd, bytes, length) }
    fn send(fd: c_int, bytes: *const c_void, length: usize, flags: c_int) -> isize {
        descriptors::write(fd, bytes, length)
    }
    fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> isize {
        descriptors::write_vectored(fd, from_raw_parts(parts, count as usize))
    }
    fn fcntl(fd: c_int, command: c_int, value: c_long) -> c_int {
        if command == libc::F_SETFL {
            set_nonblocking(fd, value as c_int & libc::O_NONBLOCK != 0);
        }
        let result = real::fcntl(fd, command, value);
        if command == libc::F_DUPFD_CLOEXEC { descriptors::duplicate(fd, result) } else { result }
    }
    fn ioctl(fd: c_int, request: libc::Ioctl, value: *mut c_int) -> c_int {
        if request == libc::FIONBIO {
            set_nonblocking(fd, *value != 0);
        }
        real::ioctl(fd, request, value)
    }

    fn eventfd(count: c_uint, flags: c_int) -> c_int { simulate(DescriptionKind::EventFd, real::eventfd(count, flags)) }
    fn epoll_create1(flags: c_int) -> c_int { simulate(DescriptionKind::Epoll, real::epoll_create1(flags)) }
    fn epoll_ctl(instance: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
        epoll::control(instance, operation, fd, event)
    }
    fn epoll_wait(instance: c_int, events: *mut epoll_event, count: c_int, timeout_ms: c_int) -> c_int {
        epoll::wait(instance, from_raw_parts_mut(events, count as usize), timeout_ms)
    }
    fn poll(fds: *mut libc::pollfd, count: libc::nfds_t, timeout_ms: c_int) -> c_int {
        epoll::poll(from_raw_parts_mut(fds, count as usize), timeout_ms)
    }

    fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int {
        match family {
            libc::AF_INET => install_socket(Description::create(DescriptionKind::Socket), kind),
            _ => libc_result(Err(libc::EAFNOSUPPORT)),
        }
    }
    fn bind(fd: c_int, to: *const sockaddr_in, length: socklen_t) -> c_int {
        on_socket(fd, |sock| sock.bind(address(to)))
    }
    fn listen(fd: c_int, backlog: c_int) -> c_int { on_socket(fd, |sock| sock.listen(backlog)) }
    fn connect(fd: c_int, to: *const sockaddr_in, length: socklen_t) -> c_int {
        on_socket(fd, |sock| sock.connect(address(to)))
    }
    fn accept4(fd: c_int, from: *mut sockaddr_in, length: *mut socklen_t, flags: c_int) -> c_int {
        on_socket(fd, |listener| {
            let accepted = listener.blocking(|| listener.accept())?;
            store_address(from, length, accepted.socket.peer_address()?);
            Ok(install_socket(accepted, libc::SOCK_STREAM | flags))
        })
    }
    fn shutdown(fd: c_int, how: c_int) -> c_int { on_socket(fd, |sock| sock.shutdown(how)) }
    fn getsockname(fd: c_int, name: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        on_socket(fd, |sock| Ok(store_address(name, length, sock.socket.local.get())))
    }
    fn getpeername(fd: c_int, name: *mut sockaddr_in, length: *mut socklen_t) -> c_int {
        on_socket(fd, |sock| Ok(store_address(name, length, sock.socket.peer_address()?)))
    }
    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, length: *mut socklen_t) -> c_int {
        match (descriptors::socket(fd), level, name) {
            (Some(sock), libc::SOL_SOCKET, libc::SO_ERROR) => store(value, sock.socket.error.take()),
            _ => real::getsockopt(fd, level, name, value, length),
        }
    }
    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_int, length: socklen_t) -> c_int {
        match (descriptors::socket(fd).map(|sock| &sock.socket), level, name) {
            (Some(sock), libc::IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
                sock.user_timeout.set(*value as u64 * MILLISECOND);
            }
            (Some(sock), libc::SOL_SOCKET, libc::SO_LINGER) => {
                sock.resets_on_close.set(from_raw_parts(value, 2) == [1, 0]);
            }
            _ => {}
        }
        real::setsockopt(fd, level, name, value, length)
    }
}

/// Converts a result to libc's convention.
pub fn libc_result<T: From<i8>>(result: SysResult<T>) -> T {
    result.unwrap_or_else(|errno| {
        unsafe { *libc::__errno_location() = errno };
        T::from(-1)
    })
}

unsafe fn store<T>(ptr: *mut T, value: T) -> c_int {
    if !ptr.is_null() {
        ptr.write_unaligned(value);
    }
    0
}

fn sleep(duration: u64) -> c_int {
    scheduler::sleep(duration);
    0
}

fn signal_condition(condition: *mut pthread_cond_t, count_max: usize) -> c_int {
    threads::wake_waiters(condition.addr(), count_max);
    0
}

unsafe fn fill_randomly(buffer: *mut u8, length: usize) -> isize {
    for index in 0..length {
        buffer.add(index).write(random() as u8);
    }
    length as isize
}

fn on_socket(fd: c_int, call: impl FnOnce(&'static Description) -> SysResult<c_int>) -> c_int {
    libc_result(descriptors::socket(fd).ok_or(libc::ENOTSOCK).and_then(call))
}

fn set_nonblocking(fd: c_int, is_nonblocking: bool) {
    descriptors::socket(fd).inspect(|sock| sock.socket.is_nonblocking.set(is_nonblocking));
}

unsafe fn install_socket(description: &Description, kind: c_int) -> c_int {
    description.socket.is_nonblocking.set(kind & libc::SOCK_NONBLOCK != 0);
    description.socket.is_udp.set(kind & libc::SOCK_DGRAM != 0);
    description.install(real::socket(libc::AF_INET, kind, 0))
}

unsafe fn address(raw: *const sockaddr_in) -> SocketAddrV4 {
    let raw = raw.read_unaligned();
    SocketAddrV4::new(u32::from_be(raw.sin_addr.s_addr).into(), u16::from_be(raw.sin_port))
}

unsafe fn store_address(raw: *mut sockaddr_in, length: *mut socklen_t, address: SocketAddrV4) -> c_int {
    let sin_port = address.port().to_be();
    let sin_addr = libc::in_addr { s_addr: address.ip().to_bits().to_be() };
    store(length, size_of::<sockaddr_in>() as socklen_t);
    store(raw, sockaddr_in { sin_family: libc::AF_INET as u16, sin_port, sin_addr, sin_zero: [0; 8] })
}
