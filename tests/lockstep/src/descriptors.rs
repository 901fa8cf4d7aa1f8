//! What the descriptors of a process stand for. A simulated one is also open in the real kernel, which gives it its
//! number and keeps its flags and options.

use std::cell::Cell;

use libc::{c_int, c_void};

use crate::epoll::{self, Interest, ReadyList};
use crate::libc_calls::{real, returned};
use crate::processes::{Process, abort_run};
use crate::tcp::Socket;
use crate::world::{now, world};
use crate::{NEVER, files, scheduler};

/// The ids of descriptions by descriptor. 0 means that only the real kernel knows it.
pub type DescriptorTable = [Cell<u16>; 4096];

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum DescriptionKind {
    WritableFile,
    EventFd,
    Epoll,
    Socket,
}

/// An open file description, in the words of POSIX.
pub struct Description {
    pub id: Cell<usize>,
    pub kind: Cell<DescriptionKind>,
    references: Cell<u32>,
    pub interest: Interest,
    pub ready: ReadyList,
    pub socket: Socket,
}

impl Description {
    pub fn at(id: usize) -> Option<&'static Description> {
        (id != 0).then(|| &world().descriptions[id])
    }

    pub fn of(fd: c_int) -> Option<&'static Description> {
        Description::at(Process::own().descriptors.get(fd as usize)?.get().into())
    }

    pub fn all() -> impl Iterator<Item = &'static Description> {
        let ever_used = world().descriptions[1..].iter().take_while(|one| one.id.get() != 0);
        ever_used.filter(|one| one.references.get() > 0)
    }

    pub fn create(kind: DescriptionKind) -> &'static Description {
        let free = world().descriptions.iter().enumerate().skip(1).find(|(_, one)| one.references.get() == 0);
        let (id, new) = free.unwrap_or_else(|| abort_run("too many open files"));
        unsafe { std::ptr::from_ref(new).cast_mut().write_bytes(0, 1) };
        new.id.set(id);
        new.kind.set(kind);
        new.references.set(1);
        new
    }

    /// Gives the caller's reference to a descriptor.
    pub fn install(&self, fd: c_int) -> c_int {
        let entry = Process::own().descriptors.get(fd as usize).unwrap_or_else(|| abort_run("too many descriptors"));
        entry.set(self.id.get() as u16);
        fd
    }

    pub fn release(&self) {
        self.references.update(|count| count - 1);
        if self.references.get() == 0 {
            epoll::forget(self);
            if self.kind.get() == DescriptionKind::Socket {
                self.close_socket();
            }
        }
    }
}

pub fn socket(fd: c_int) -> Option<&'static Description> {
    Description::of(fd).filter(|description| description.kind.get() == DescriptionKind::Socket)
}

/// Takes the result of the call that has made the real descriptor.
pub fn simulate(kind: DescriptionKind, fd: c_int) -> c_int {
    if fd < 0 { fd } else { Description::create(kind).install(fd) }
}

pub fn duplicate(original: c_int, copy: c_int) -> c_int {
    if let Some(description) = Description::of(original).filter(|_| copy >= 0) {
        description.references.update(|count| count + 1);
        description.install(copy);
    }
    copy
}

/// Precedes the real `close`.
pub unsafe fn forget(fd: c_int) {
    if let Some(description) = Description::of(fd) {
        if description.kind.get() == DescriptionKind::WritableFile {
            files::touch(fd);
        }
        Process::own().descriptors[fd as usize].set(0);
        description.release();
    } else if is_pipe(fd) {
        epoll::note_kernel_event();
    }
}

pub fn close_all(process: &Process) {
    process.descriptors.iter().filter_map(|entry| Description::at(entry.take().into())).for_each(Description::release);
}

/// Where the output of the run goes must not change the run.
unsafe fn is_pipe(fd: c_int) -> bool {
    let mut status: libc::stat = std::mem::zeroed();
    libc::fstat(fd, &raw mut status) == 0
        && [libc::S_IFIFO, libc::S_IFSOCK].contains(&(status.st_mode & libc::S_IFMT))
        && !world().output_inodes.get().contains(&status.st_ino)
}

pub fn inode(fd: c_int) -> libc::ino_t {
    unsafe {
        let mut status: libc::stat = std::mem::zeroed();
        libc::fstat(fd, &raw mut status);
        status.st_ino
    }
}

unsafe fn await_pipe(fd: c_int, events: i16) {
    let mut wanted = libc::pollfd { fd, events, revents: 0 };
    while real::poll(&raw mut wanted, 1, 0) == 0 && real::fcntl(fd, libc::F_GETFL, 0) & libc::O_NONBLOCK == 0 {
        epoll::await_kernel_event(NEVER);
    }
}

pub unsafe fn read(fd: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize {
    if let Some(socket) = socket(fd) {
        let buffer = std::slice::from_raw_parts_mut(buffer.cast(), length);
        return returned(socket.blocking(|| socket.receive(buffer, flags & libc::MSG_PEEK != 0)));
    }
    if !is_pipe(fd) {
        return real::read(fd, buffer, length);
    }
    await_pipe(fd, libc::POLLIN);
    let count = real::read(fd, buffer, length);
    if count > 0 {
        epoll::note_kernel_event();
    }
    count
}

pub unsafe fn write(fd: c_int, buffer: *const c_void, length: usize) -> isize {
    match Description::of(fd).map(|description| (description.kind.get(), description)) {
        Some((DescriptionKind::Socket, socket)) => {
            returned(socket.blocking(|| socket.send(std::slice::from_raw_parts(buffer.cast(), length))))
        }
        Some((DescriptionKind::EventFd, event)) => {
            epoll::notify(event, now());
            scheduler::maybe_preempt();
            length as isize
        }
        None if is_pipe(fd) => {
            await_pipe(fd, libc::POLLOUT);
            epoll::note_kernel_event();
            // A longer write could block in the real kernel. A short one tells tokio that the pipe is full.
            let blocks = real::fcntl(fd, libc::F_GETFL, 0) & libc::O_NONBLOCK == 0;
            real::write(fd, buffer, if blocks { length.min(libc::PIPE_BUF) } else { length })
        }
        _ => real::write(fd, buffer, length),
    }
}

pub unsafe fn write_parts(fd: c_int, parts: &[libc::iovec]) -> isize {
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
