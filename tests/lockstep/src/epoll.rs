//! Simulates epoll as tokio uses it: edge-triggered, with each descriptor in at most one instance. Pipes and child
//! exits stay with the real epoll instance, which is polled whenever one of them may have changed.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use libc::{c_int, epoll_event};

use crate::descriptors::{self, DESCRIPTORS_MAX, Description, DescriptionKind};
use crate::libc_calls::real;
use crate::scheduler::{self, WaitKey};
use crate::world::{now, world};
use crate::{MILLISECOND, NEVER};

/// The caller's token for each real descriptor. The kernel gets the descriptor's number in its place.
static REAL_TOKENS: [AtomicU64; DESCRIPTORS_MAX] = [const { AtomicU64::new(0) }; DESCRIPTORS_MAX];

/// The registration of a description with an epoll instance.
pub struct Interest {
    epoll: Cell<usize>,
    token: Cell<u64>,
    is_listed: Cell<bool>,
    due: Cell<u64>,
    next_listed: Cell<usize>,
}

/// A linked list of the descriptions in an epoll instance that have an event due now or later.
pub struct ReadyList {
    first: Cell<usize>,
    kernel_events_seen: Cell<u64>,
}

impl ReadyList {
    fn retain(&self, mut keep: impl FnMut(&Description) -> bool) {
        let mut link = &self.first;
        while let Some(entry) = Description::by_id(link.get()) {
            if keep(entry) {
                link = &entry.interest.next_listed;
            } else {
                entry.interest.is_listed.set(false);
                link.set(entry.interest.next_listed.get());
            }
        }
    }

    fn iter(&self) -> impl Iterator<Item = &'static Description> {
        let next = |entry: &&Description| Description::by_id(entry.interest.next_listed.get());
        std::iter::successors(Description::by_id(self.first.get()), next)
    }
}

pub fn notify_kernel_event() {
    world().kernel_events.update(|count| count + 1);
    scheduler::wake_at(now(), |key| matches!(key, WaitKey::Description(_)));
}

pub fn await_kernel_event(deadline: u64) {
    scheduler::wait(WaitKey::Description(0), deadline);
}

/// Schedules a readiness check of the description at `time`, and wakes the thread that waits for it.
pub fn notify(description: &Description, time: u64) {
    let interest = &description.interest;
    let epoll = Description::by_id(interest.epoll.get());
    if let Some(epoll) = epoll.filter(|_| !interest.is_listed.replace(true)) {
        interest.due.set(time);
        interest.next_listed.set(epoll.ready.first.replace(description.id.get()));
    }
    interest.due.update(|due| due.min(time));
    let wait_key = WaitKey::Description(epoll.unwrap_or(description).id.get());
    scheduler::wake_at(time, |key| key == wait_key);
}

pub fn deregister(description: &Description) {
    if let Some(epoll) = Description::by_id(description.interest.epoll.take()) {
        epoll.ready.retain(|entry| entry.id != description.id);
    }
    if description.kind.get() == DescriptionKind::Epoll {
        Description::all().filter(|member| member.interest.epoll == description.id).for_each(deregister);
    }
}

pub unsafe fn control(epoll_fd: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
    let (Some(epoll), Some(description)) = (Description::from_fd(epoll_fd), Description::from_fd(fd)) else {
        return control_real(epoll_fd, operation, fd, event);
    };
    deregister(description);
    if operation != libc::EPOLL_CTL_DEL {
        description.interest.epoll.set(epoll.id.get());
        description.interest.token.set((*event).u64);
        notify(description, now());
    }
    0
}

unsafe fn control_real(epoll_fd: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int {
    notify_kernel_event();
    let mut numbered = epoll_event { events: 0, u64: fd as u64 };
    if let Some(event) = event.as_ref() {
        REAL_TOKENS[fd as usize].store(event.u64, Ordering::Relaxed);
        numbered.events = event.events;
    }
    real::epoll_ctl(epoll_fd, operation, fd, &raw mut numbered)
}

/// Sorts by descriptor. The kernel's order depends on real time, and tokio's tokens are addresses, which can vary.
unsafe fn collect_real(epoll_fd: c_int, events: &mut [epoll_event]) -> usize {
    let count = real::epoll_wait(epoll_fd, events.as_mut_ptr(), events.len() as c_int, 0).max(0) as usize;
    events[..count].sort_unstable_by_key(|event| event.u64);
    for event in &mut events[..count] {
        event.u64 = REAL_TOKENS[event.u64 as usize].load(Ordering::Relaxed);
    }
    count
}

fn deadline(timeout_ms: c_int) -> u64 {
    u64::try_from(timeout_ms).map_or(NEVER, |timeout| now() + timeout * MILLISECOND)
}

pub unsafe fn wait(fd: c_int, events: &mut [epoll_event], timeout_ms: c_int) -> c_int {
    let Some(epoll) = Description::from_fd(fd) else { return -1 };
    let deadline = deadline(timeout_ms);
    // A runtime that always has work must not stop the clock.
    if timeout_ms == 0 {
        scheduler::yield_now();
    }
    loop {
        let mut count = 0;
        let kernel_events = world().kernel_events.get();
        if epoll.ready.kernel_events_seen.replace(kernel_events) != kernel_events {
            count = collect_real(fd, events);
        }
        count += collect(&epoll.ready, &mut events[count..]);
        if count > 0 || now() >= deadline {
            return count as c_int;
        }
        let due = epoll.ready.iter().map(|entry| entry.interest.due.get()).fold(deadline, u64::min);
        scheduler::wait(WaitKey::Description(epoll.id.get()), due);
    }
}

fn collect(ready: &ReadyList, events: &mut [epoll_event]) -> usize {
    let mut count = 0;
    for entry in ready.iter().filter(|entry| entry.interest.due.get() <= now()).take(events.len()) {
        let (flags, next) = match entry.kind.get() {
            DescriptionKind::Socket => (entry.readiness(), entry.next_change()),
            _ => (libc::EPOLLIN, NEVER),
        };
        entry.interest.due.set(next);
        events[count] = epoll_event { events: flags as u32, u64: entry.interest.token.get() };
        count += usize::from(flags != 0);
    }
    ready.retain(|entry| entry.interest.due.get() != NEVER);
    count
}

/// Supports either one simulated socket, or any number of real descriptors.
pub unsafe fn poll(fds: &mut [libc::pollfd], timeout_ms: c_int) -> c_int {
    let deadline = deadline(timeout_ms);
    let socket = fds.first().and_then(|first| descriptors::socket(first.fd));
    loop {
        let count = match socket {
            Some(socket) => {
                fds[0].revents = socket.readiness() as i16 & (fds[0].events | libc::POLLERR | libc::POLLHUP);
                c_int::from(fds[0].revents != 0)
            }
            None => real::poll(fds.as_mut_ptr(), fds.len() as libc::nfds_t, 0),
        };
        if count != 0 || now() >= deadline {
            return count;
        }
        socket.map_or_else(|| await_kernel_event(deadline), |socket| socket.await_change(deadline));
    }
}
