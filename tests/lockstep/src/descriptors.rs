//! Maps the file descriptors of a process to simulated sockets, epoll instances, eventfds and files. Each simulated
//! descriptor is also open in the real kernel, which assigns its number and keeps its flags and options.

use std::cell::Cell;

use libc::{c_int, c_void};

use crate::epoll::{self, Interest, ReadyList};
use crate::libc_calls::{libc_result, real};
use crate::processes::{Process, abort_run};
use crate::tcp::Socket;
use crate::world::{now, world};
use crate::{NEVER, files, scheduler};

pub const DESCRIPTORS_MAX: usize = 4096;

/// The [`Description`] id of each file descriptor. 0 means that the descriptor is not simulated.
pub type DescriptorTable = [Cell<u16>; DESCRIPTORS_MAX];

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum DescriptionKind {
    WritableFile,
    EventFd,
    Epoll,
    Socket,
}

/// A POSIX open file description, which duplicated descriptors share.
pub struct Description {
    pub id: Cell<usize>,
    pub kind: Cell<DescriptionKind>,
    references: Cell<u32>,
    pub interest: Interest,
    pub ready: ReadyList,
    pub socket: Socket,
}

impl Description {
    pub fn by_id(id: usize) -> Option<&'static Description> {
        (id != 0).then(|| &world().descriptions[id])
    }

    pub fn from_fd(fd: c_int) -> Option<&'static Description> {
        Description::by_id(Process::current().descriptors.get(fd as usize)?.get().into())
    }

    pub fn all() -> impl Iterator<Item = &'static Description> {
        let ever_used = world().descriptions[1..].iter().take_while(|entry| entry.id.get() != 0);
        ever_used.filter(|entry| entry.references.get() > 0)
    }

    pub fn create(kind: DescriptionKind) -> &'static Description {
        let free = world().descriptions.iter().enumerate().skip(1).find(|(_, entry)| entry.references.get() == 0);
        let (id, new) = free.unwrap_or_else(|| abort_run("too many open files"));
        unsafe { std::ptr::from_ref(new).cast_mut().write_bytes(0, 1) };
        new.id.set(id);
        new.kind.set(kind);
        new.references.set(1);
        new
    }

    /// Transfers the caller's reference to the descriptor `fd`.
    pub fn install(&self, fd: c_int) -> c_int {
        let entry =
            Process::current().descriptors.get(fd as usize).unwrap_or_else(|| abort_run("too many descriptors"));
        entry.set(self.id.get() as u16);
        fd
    }

    pub fn release(&self) {
        self.references.update(|count| count - 1);
        if self.references.get() == 0 {
            epoll::deregister(self);
            if self.kind.get() == DescriptionKind::Socket {
                self.close_socket();
            }
        }
    }
}

pub fn socket(fd: c_int) -> Option<&'static Description> {
    Description::from_fd(fd).filter(|description| description.kind.get() == DescriptionKind::Socket)
}

/// Simulates a new descriptor. `fd` is the result of the real call that created it, and may be an error.
pub fn simulate(kind: DescriptionKind, fd: c_int) -> c_int {
    if fd < 0 { fd } else { Description::create(kind).install(fd) }
}

pub fn duplicate(original: c_int, copy: c_int) -> c_int {
    if let Some(description) = Description::from_fd(original).filter(|_| copy >= 0) {
        description.references.update(|count| count + 1);
        description.install(copy);
    }
    copy
}

/// Releases the simulated state of a descriptor. Must be called before the real `close`.
pub unsafe fn before_close(fd: c_int) {
    if let Some(description) = Description::from_fd(fd) {
        if description.kind.get() == DescriptionKind::WritableFile {
            files::touch(fd);
        }
        Process::current().descriptors[fd as usize].set(0);
        description.release();
    } else if is_pipe(fd) {
        epoll::notify_kernel_event();
    }
}

pub fn close_all(process: &Process) {
    process
        .descriptors
        .iter()
        .filter_map(|entry| Description::by_id(entry.take().into()))
        .for_each(Description::release);
}

/// Excludes the run's own stdout and stderr, so that redirecting them does not change the run.
unsafe fn is_pipe(fd: c_int) -> bool {
    let mut stat: libc::stat = std::mem::zeroed();
    libc::fstat(fd, &raw mut stat) == 0
        && [libc::S_IFIFO, libc::S_IFSOCK].contains(&(stat.st_mode & libc::S_IFMT))
        && !world().output_inodes.get().contains(&stat.st_ino)
}

pub fn inode(fd: c_int) -> libc::ino_t {
    unsafe {
        let mut stat: libc::stat = std::mem::zeroed();
        libc::fstat(fd, &raw mut stat);
        stat.st_ino
    }
}

unsafe fn await_pipe(fd: c_int, events: i16) {
    let mut pollfd = libc::pollfd { fd, events, revents: 0 };
    while real::poll(&raw mut pollfd, 1, 0) == 0 && real::fcntl(fd, libc::F_GETFL, 0) & libc::O_NONBLOCK == 0 {
        epoll::await_kernel_event(NEVER);
    }
}

pub unsafe fn read(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize {
    if let Some(socket) = socket(fd) {
        let buffer = std::slice::from_raw_parts_mut(buffer.cast(), length);
        return libc_result(socket.blocking(|| socket.receive(buffer, flags & libc::MSG_PEEK != 0)));
    }
    if !is_pipe(fd) {
        return real::read(fd, buffer, length);
    }
    await_pipe(fd, libc::POLLIN);
    let count = real::read(fd, buffer, length);
    if count > 0 {
        epoll::notify_kernel_event();
    }
    count
}

pub unsafe fn write(fd: c_int, buffer: *const c_void, length: usize) -> isize {
    match Description::from_fd(fd).map(|description| (description.kind.get(), description)) {
        Some((DescriptionKind::Socket, socket)) => {
            libc_result(socket.blocking(|| socket.send(std::slice::from_raw_parts(buffer.cast(), length))))
        }
        Some((DescriptionKind::EventFd, event)) => {
            epoll::notify(event, now());
            scheduler::maybe_preempt();
            length as isize
        }
        Some((DescriptionKind::WritableFile, _)) => {
            let count = real::write(fd, buffer, length);
            files::touch(fd);
            count
        }
        None if is_pipe(fd) => {
            await_pipe(fd, libc::POLLOUT);
            epoll::notify_kernel_event();
            // A longer write could block in the real kernel. A short one tells tokio that the pipe is full.
            let blocks = real::fcntl(fd, libc::F_GETFL, 0) & libc::O_NONBLOCK == 0;
            real::write(fd, buffer, if blocks { length.min(libc::PIPE_BUF) } else { length })
        }
        _ => real::write(fd, buffer, length),
    }
}

pub unsafe fn write_vectored(fd: c_int, parts: &[libc::iovec]) -> isize {
    let mut total = 0;
    for part in parts.iter().filter(|part| part.iov_len > 0) {
        match write(fd, part.iov_base, part.iov_len) {
            ..0 if total == 0 => return -1,
            count if count < part.iov_len as isize => return total + count.max(0),
            count => total += count,
        }
    }
    total
}
