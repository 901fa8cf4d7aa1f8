//! Shuts down this process's sockets directly, bypassing the tasks that own them, which may be blocked. Even exiting
//! does not close a process's sockets while one of its threads is stuck in disk I/O.

use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};

use rustix::net::{Shutdown, getpeername, getsockname, shutdown};

/// Shuts down all connections and listeners, so that the node looks dead to its callers and peers.
pub fn shut_down_all() {
    shut_down(|_, _| true);
}

/// Shuts down the inbound connections on these ports, but keeps the listeners open.
pub fn disconnect_callers(ports: &[u16]) {
    shut_down(|socket, local| ports.contains(&local.port()) && getpeername(socket).is_ok());
}

/// Shuts down the matching IP sockets. Unix sockets are skipped, because log output may go through one.
#[allow(unsafe_code, reason = "the owners of the descriptors cannot be reached")]
fn shut_down(matches: impl Fn(BorrowedFd<'_>, SocketAddr) -> bool) {
    let Ok(entries) = std::fs::read_dir("/dev/fd") else { return };
    for fd in entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<RawFd>().ok()) {
        // SAFETY: The descriptor is neither closed nor read here. If its owner closes it meanwhile, the calls fail, or
        // end another connection of this process, as the network may at any time.
        let socket = unsafe { BorrowedFd::borrow_raw(fd) };
        let local = getsockname(socket).ok().and_then(|local| SocketAddr::try_from(local).ok());
        if local.is_some_and(|local| matches(socket, local)) {
            // The socket may already be closed.
            let _ = shutdown(socket, Shutdown::Both);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn connect(listener: &TcpListener) -> (TcpStream, TcpStream) {
        let caller = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (caller, listener.accept().unwrap().0)
    }

    #[test]
    fn only_the_callers_of_the_named_ports_are_disconnected() {
        let [target, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let (mut caller, _served) = connect(&target);
        let spared = connect(&other);
        disconnect_callers(&[target.local_addr().unwrap().port()]);
        assert_eq!(caller.read(&mut [0]).unwrap(), 0);
        for (mut caller, mut served) in [spared, connect(&target)] {
            served.write_all(b"x").unwrap();
            assert_eq!(caller.read(&mut [0]).unwrap(), 1);
        }
    }
}
