//! Simulates TCP over IPv4 between the processes of a run. Bytes arrive in order, after a random latency. A network
//! partition (a cut) holds them back until it heals, as retransmission would, or until `TCP_USER_TIMEOUT` expires.

use std::cell::{Cell, UnsafeCell};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;

use libc::{EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, EPOLLRDHUP, c_int};

use crate::descriptors::{Description, DescriptionKind};
use crate::epoll::notify;
use crate::links::{LinkRule, Links};
use crate::processes::Process;
use crate::scheduler::{self, WaitKey};
use crate::world::{DESCRIPTIONS_MAX, now, random_in, trace_bytes, world};
use crate::{MICROSECOND, NEVER, SECOND, SysResult};

const WINDOW_BYTES: usize = 256 << 10;
const LATENCY: Range<u64> = 50 * MICROSECOND..400 * MICROSECOND;
const EPHEMERAL_PORTS: Range<u16> = 32_768..61_000;
/// Linux' default `net.core.somaxconn`.
const BACKLOG_MAX: usize = 4096;
const SYN_RETRY_DELAY: u64 = SECOND;

pub struct Network {
    port_counter: Cell<u16>,
    links: Links,
    /// The receive buffer of each socket: its unread bytes, including those still in flight.
    windows: [UnsafeCell<[u8; WINDOW_BYTES]>; DESCRIPTIONS_MAX],
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum SocketState {
    Closed,
    Bound,
    Listening,
    Connecting,
    Established,
}

/// The end of a socket's incoming stream: its byte offset, and whether a FIN or RST follows.
#[derive(Clone, Copy, PartialEq, Eq)]
struct StreamEnd {
    offset: usize,
    has_fin: bool,
    has_reset: bool,
}

pub struct Socket {
    pub is_nonblocking: Cell<bool>,
    /// A UDP socket supports only `bind`.
    pub is_udp: Cell<bool>,
    pub user_timeout: Cell<u64>,
    pub resets_on_close: Cell<bool>,
    pub error: Cell<c_int>,
    pub local: Cell<SocketAddrV4>,
    remote: Cell<SocketAddrV4>,
    state: Cell<SocketState>,
    /// The local host and the remote host.
    hosts: Cell<[u8; 2]>,
    /// The port of the listener that was called.
    service_port: Cell<u16>,
    peer: Cell<usize>,
    /// A listener and its unaccepted connections form a linked list.
    next_in_backlog: Cell<usize>,
    backlog_max: Cell<usize>,
    has_sent_fin: Cell<bool>,
    read_offset: Cell<usize>,
    arrived: Cell<StreamEnd>,
    in_flight: Cell<StreamEnd>,
    arrival_time: Cell<u64>,
    cut_since: Cell<u64>,
}

fn sockets() -> impl Iterator<Item = &'static Description> {
    Description::all().filter(|entry| entry.kind.get() == DescriptionKind::Socket)
}

/// Replaces the rules of all links between `LOCKSTEP_HOST`s. Called by the program that drives the run.
#[unsafe(no_mangle)]
unsafe extern "C" fn lockstep_set_links(rules: *const LinkRule, count: usize) {
    for entry in sockets() {
        entry.advance();
        if !entry.socket.is_cut_either_way() {
            entry.socket.cut_since.set(now());
        }
        notify(entry, now());
    }
    world().network.links.set(std::slice::from_raw_parts(rules, count));
}

/// Breaks the connections from one host to another: those to `port`, or all if it is 0.
#[unsafe(no_mangle)]
extern "C" fn lockstep_reset(from: u8, to: u8, port: u16) {
    let is_hit = |socket: &Socket| socket.hosts.get() == [from, to] && [0, socket.service_port.get()].contains(&port);
    for entry in sockets().filter(|entry| is_hit(&entry.socket) && entry.peer().is_some()) {
        entry.disconnect(true);
        entry.deliver(|end| end.has_reset = true);
    }
}

/// As with `SO_REUSEADDR`, a TCP socket holds its port only once it listens.
fn bound_to(address: SocketAddrV4, is_udp: bool) -> Option<&'static Description> {
    sockets().find(|entry| {
        let local = entry.socket.local.get();
        entry.socket.state.get() == if is_udp { SocketState::Bound } else { SocketState::Listening }
            && (local.port(), entry.socket.is_udp.get()) == (address.port(), is_udp)
            && (local.ip() == address.ip() || local.ip().is_unspecified() || address.ip().is_unspecified())
    })
}

fn ephemeral_port() -> u16 {
    let counter = &world().network.port_counter;
    counter.update(|count| (count + 1) % (EPHEMERAL_PORTS.end - EPHEMERAL_PORTS.start));
    let port = EPHEMERAL_PORTS.start + counter.get();
    let is_taken = sockets().any(|entry| entry.socket.local.get().port() == port);
    if is_taken { ephemeral_port() } else { port }
}

impl Socket {
    fn is_cut_either_way(&self) -> bool {
        let [local, remote] = self.hosts.get();
        self.inbound_delay() == NEVER || world().network.links.delay(local, remote, self.service_port.get()) == NEVER
    }

    fn inbound_delay(&self) -> u64 {
        let [local, remote] = self.hosts.get();
        world().network.links.delay(remote, local, self.service_port.get())
    }

    fn next_arrival(&self) -> u64 {
        if self.in_flight == self.arrived || self.inbound_delay() == NEVER { NEVER } else { self.arrival_time.get() }
    }

    fn timeout(&self) -> u64 {
        let is_armed = self.user_timeout.get() > 0 && self.is_cut_either_way() && !self.arrived.get().has_reset;
        if is_armed { self.cut_since.get() + self.user_timeout.get() } else { NEVER }
    }

    pub fn peer_address(&self) -> SysResult<SocketAddrV4> {
        if self.state.get() == SocketState::Established { Ok(self.remote.get()) } else { Err(libc::ENOTCONN) }
    }
}

impl Description {
    pub fn bind(&self, mut address: SocketAddrV4) -> SysResult<c_int> {
        if !address.ip().is_loopback() && !address.ip().is_unspecified() {
            return Err(libc::EADDRNOTAVAIL);
        }
        if address.port() == 0 {
            address.set_port(ephemeral_port());
        } else if bound_to(address, self.socket.is_udp.get()).is_some() {
            return Err(libc::EADDRINUSE);
        }
        self.socket.local.set(address);
        self.socket.hosts.set([Process::current().host.get(); 2]);
        self.socket.state.set(SocketState::Bound);
        Ok(0)
    }

    pub fn listen(&self, backlog: c_int) -> SysResult<c_int> {
        self.socket.backlog_max.set(BACKLOG_MAX.min(backlog as usize));
        self.socket.state.set(SocketState::Listening);
        Ok(0)
    }

    pub fn connect(&self, address: SocketAddrV4) -> SysResult<c_int> {
        let socket = &self.socket;
        if socket.state.get() == SocketState::Closed {
            self.bind(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
        }
        socket.remote.set(address);
        socket.service_port.set(address.port());
        socket.state.set(SocketState::Connecting);
        socket.arrival_time.set(now() + random_in(LATENCY));
        if socket.is_nonblocking.get() {
            return Err(libc::EINPROGRESS);
        }
        self.blocking(|| if self.readiness() == 0 { Err(libc::EAGAIN) } else { Ok(()) })?;
        socket.peer_address().map(|_| 0).map_err(|_| socket.error.take())
    }

    fn handshake(&self) {
        let socket = &self.socket;
        let Some(listener) = bound_to(socket.remote.get(), false) else {
            socket.error.set(libc::ECONNREFUSED);
            return socket.state.set(SocketState::Closed);
        };
        let [local, remote] = [socket.hosts.get()[0], listener.socket.hosts.get()[0]];
        socket.hosts.set([local, remote]);
        if socket.is_cut_either_way() {
            return;
        }
        // Like Linux, a listener with a full backlog drops the SYN.
        if listener.backlog().count() > listener.socket.backlog_max.get() {
            return socket.arrival_time.set(now() + SYN_RETRY_DELAY);
        }
        let accepted = Description::create(DescriptionKind::Socket);
        accepted.socket.hosts.set([remote, local]);
        accepted.socket.local.set(socket.remote.get());
        accepted.socket.service_port.set(socket.service_port.get());
        accepted.socket.remote.set(socket.local.get());
        for (end, peer) in [(self, accepted), (accepted, self)] {
            end.socket.peer.set(peer.id.get());
            end.socket.state.set(SocketState::Established);
        }
        listener.backlog().last().unwrap_or(listener).socket.next_in_backlog.set(accepted.id.get());
        notify(listener, now());
    }

    fn backlog(&self) -> impl Iterator<Item = &'static Description> {
        let next = |entry: &&Description| Description::by_id(entry.socket.next_in_backlog.get());
        std::iter::successors(next(&self), next)
    }

    pub fn accept(&self) -> SysResult<&'static Description> {
        if self.socket.state.get() != SocketState::Listening {
            return Err(libc::EINVAL);
        }
        let first = Description::by_id(self.socket.next_in_backlog.get()).ok_or(libc::EAGAIN)?;
        self.socket.next_in_backlog.set(first.socket.next_in_backlog.take());
        Ok(first)
    }

    fn peer(&self) -> Option<&'static Description> {
        Description::by_id(self.socket.peer.get())
    }

    fn window(&self) -> *mut u8 {
        world().network.windows[self.id.get()].get().cast()
    }

    fn free_space(&self) -> usize {
        WINDOW_BYTES - self.socket.in_flight.get().offset
    }

    /// Sends bytes, a FIN or an RST to this socket. They arrive together with anything already in flight.
    fn deliver(&self, change: impl FnOnce(&mut StreamEnd)) {
        let mut end = self.socket.in_flight.get();
        if end == self.socket.arrived.get() {
            let delay = Some(self.socket.inbound_delay()).filter(|delay| *delay != NEVER).unwrap_or(0);
            self.socket.arrival_time.set(now() + random_in(LATENCY.start..LATENCY.end + delay));
            notify(self, self.socket.arrival_time.get());
        }
        change(&mut end);
        self.socket.in_flight.set(end);
    }

    /// Applies the handshake, arrival and timeout events that are due by now.
    fn advance(&self) {
        let socket = &self.socket;
        if socket.state.get() == SocketState::Connecting && socket.arrival_time.get() <= now() {
            self.handshake();
        }
        if socket.next_arrival() <= now() {
            socket.arrived.set(socket.in_flight.get());
        }
        if socket.timeout() <= now() {
            self.disconnect(true);
            socket.arrived.update(|end| StreamEnd { has_reset: true, ..end });
            socket.in_flight.set(socket.arrived.get());
        }
    }

    pub fn next_change(&self) -> u64 {
        match self.socket.state.get() {
            SocketState::Connecting if !self.socket.is_cut_either_way() => self.socket.arrival_time.get(),
            _ => self.socket.next_arrival().min(self.socket.timeout()),
        }
    }

    pub fn readiness(&self) -> c_int {
        self.advance();
        let socket = &self.socket;
        let arrived = self.socket.arrived.get();
        let flag = |is_set: bool, flags: c_int| if is_set { flags } else { 0 };
        match socket.state.get() {
            SocketState::Bound | SocketState::Connecting => 0,
            SocketState::Listening => flag(socket.next_in_backlog.get() != 0, EPOLLIN),
            SocketState::Established if !arrived.has_reset => {
                flag(arrived.offset > socket.read_offset.get(), EPOLLIN)
                    | flag(arrived.has_fin, EPOLLIN | EPOLLRDHUP)
                    | flag(socket.has_sent_fin.get() || self.peer().is_none_or(|peer| peer.free_space() > 0), EPOLLOUT)
            }
            _ => EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLHUP | EPOLLERR,
        }
    }

    pub fn await_change(&self, deadline: u64) {
        scheduler::wait(WaitKey::Description(self.id.get()), deadline.min(self.next_change()));
    }

    pub fn blocking<T>(&self, mut attempt: impl FnMut() -> SysResult<T>) -> SysResult<T> {
        loop {
            self.advance();
            match attempt() {
                Err(libc::EAGAIN) if !self.socket.is_nonblocking.get() => self.await_change(NEVER),
                outcome => return outcome,
            }
        }
    }

    pub fn send(&self, bytes: &[u8]) -> SysResult<isize> {
        self.socket.peer_address()?;
        if self.socket.has_sent_fin.get() || self.socket.arrived.get().has_reset {
            return Err(libc::EPIPE);
        }
        let Some(peer) = self.peer() else {
            self.deliver(|end| end.has_reset = true);
            return Ok(bytes.len() as isize);
        };
        if peer.free_space() == 0 {
            return Err(libc::EAGAIN);
        }
        let bytes = &bytes[..bytes.len().min(peer.free_space())];
        trace_bytes(bytes);
        unsafe { peer.window().add(peer.socket.in_flight.get().offset).copy_from(bytes.as_ptr(), bytes.len()) };
        peer.deliver(|end| end.offset += bytes.len());
        Ok(bytes.len() as isize)
    }

    pub fn receive(&self, buffer: &mut [u8], peek: bool) -> SysResult<isize> {
        let socket = &self.socket;
        socket.peer_address()?;
        let offset = socket.read_offset.get();
        let arrived = socket.arrived.get();
        if offset == arrived.offset && !arrived.has_fin {
            return Err(if arrived.has_reset { libc::ECONNRESET } else { libc::EAGAIN });
        }
        let count = buffer.len().min(arrived.offset - offset);
        unsafe { self.window().add(offset).copy_to(buffer.as_mut_ptr(), count) };
        if !peek {
            socket.read_offset.set(offset + count);
            self.reopen_window();
        }
        Ok(count as isize)
    }

    /// Frees the bytes that were read, once no others remain or they fill half the window.
    fn reopen_window(&self) {
        let socket = &self.socket;
        let read = socket.read_offset.get();
        let unread = socket.in_flight.get().offset - read;
        if unread > 0 && read < WINDOW_BYTES / 2 {
            return;
        }
        if let Some(peer) = self.peer().filter(|_| self.free_space() == 0) {
            notify(peer, now());
        }
        unsafe { self.window().add(read).copy_to(self.window(), unread) };
        socket.read_offset.set(0);
        socket.arrived.update(|end| StreamEnd { offset: end.offset - read, ..end });
        socket.in_flight.update(|end| StreamEnd { offset: unread, ..end });
    }

    pub fn shutdown(&self, how: c_int) -> SysResult<c_int> {
        notify(self, now());
        if self.socket.state.get() == SocketState::Listening {
            self.close_socket();
            return Ok(0);
        }
        self.socket.peer_address()?;
        if how != libc::SHUT_RD {
            self.socket.has_sent_fin.set(true);
            self.peer().inspect(|peer| peer.deliver(|end| end.has_fin = true));
        }
        if how != libc::SHUT_WR {
            // No packet is needed, so a partition does not delay this.
            self.socket.arrived.update(|end| StreamEnd { has_fin: true, ..end });
            self.socket.in_flight.update(|end| StreamEnd { has_fin: true, ..end });
        }
        Ok(0)
    }

    pub fn close_socket(&self) {
        while let Ok(waiting) = self.accept() {
            waiting.disconnect(true);
            waiting.release();
        }
        let has_unread = self.socket.arrived.get().offset > self.socket.read_offset.get();
        self.disconnect(has_unread || self.socket.resets_on_close.get());
        self.socket.state.set(SocketState::Closed);
    }

    fn disconnect(&self, reset: bool) {
        let Some(peer) = Description::by_id(self.socket.peer.take()) else { return };
        peer.socket.peer.set(0);
        // After a reset, bytes that a partition held back are never retransmitted.
        if reset && peer.socket.next_arrival() == NEVER {
            peer.socket.in_flight.set(peer.socket.arrived.get());
        }
        peer.deliver(|end| if reset { end.has_reset = true } else { end.has_fin = true });
    }
}
