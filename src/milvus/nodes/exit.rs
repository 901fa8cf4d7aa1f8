//! Quickly detects the exit of a remote process whose machine keeps running.
//!
//! The kernel closes the connections of an exited process, and then refuses new ones. Both signs are required: a
//! firewall can refuse connections to a live process, but does not close an idle one. A hung process or a lost machine
//! shows neither sign. A port forwarder that exits in front of a live process shows both, so they are only a hint.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::io::{copy, sink};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The idle connection is replaced after this time, long before a server or a firewall would close it.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);
/// Time for the kernel to close the listener too.
const CLOSE_DELAY: Duration = Duration::from_millis(50);

/// Returns when the process that listens at `address` has ended or closed its listener.
pub async fn wait_for_exit(address: &str) {
    let mut was_closed = false;
    loop {
        was_closed = match timeout(RECONNECT_INTERVAL, TcpStream::connect(address)).await {
            Ok(Ok(mut idle)) => timeout(RECONNECT_INTERVAL, copy(&mut idle, &mut sink())).await.is_ok(),
            Ok(Err(error)) if was_closed && error.kind() == ErrorKind::ConnectionRefused => return,
            _ => {
                sleep(RECONNECT_INTERVAL).await;
                false
            }
        };
        if was_closed {
            sleep(CLOSE_DELAY).await;
        }
    }
}

/// Whether the machine at `address` answers that nothing listens there.
pub async fn refuses_connections(address: &str) -> bool {
    let connected = timeout(RECONNECT_INTERVAL, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    async fn start_watcher() -> (TcpListener, tokio::task::JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        (listener, tokio::spawn(async move { wait_for_exit(&address).await }))
    }

    #[tokio::test]
    async fn a_closed_connection_is_an_exit_only_with_a_refusal() {
        let (listener, watching) = start_watcher().await;
        drop(listener.accept().await.unwrap());
        let again = listener.accept().await.unwrap();
        assert!(!watching.is_finished());
        drop((listener, again));
        timeout(Duration::from_secs(30), watching).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_refusal_alone_is_no_exit() {
        let (listener, watching) = start_watcher().await;
        let _open = listener.accept().await.unwrap();
        drop(listener);
        tokio::time::pause();
        assert!(timeout(RECONNECT_INTERVAL * 10, watching).await.is_err());
    }
}
