//! Sees the process of Milvus' coordinator end. Nodes obey any caller, so one that only pauses could do harm later.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The process needs two round trips to learn of its end, or half a second more if it must open a new stream.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An idle connection to the coordinator's port, which its kernel closes when the process ends.
pub(crate) struct ExitWatch(TcpStream);

impl ExitWatch {
    pub async fn open(address: &str) -> io::Result<Self> {
        Ok(ExitWatch(timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await??))
    }

    pub async fn sees_exit(mut self) -> bool {
        match timeout(EXIT_TIMEOUT, tokio::io::copy(&mut self.0, &mut tokio::io::sink())).await {
            Ok(Ok(_)) => true,
            Ok(Err(error)) => error.kind() == ErrorKind::ConnectionReset,
            Err(_) => false,
        }
    }
}

/// For a leader that was not watching. It cannot tell a coordinator that was started again from the old one.
pub(crate) async fn has_exited(address: &str) -> bool {
    match ExitWatch::open(address).await {
        Ok(watch) => watch.sees_exit().await,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}
