//! The connections of a simulated node, which follow its power state. While the node is paused (as by SIGSTOP),
//! incoming bytes wait in the kernel. When it crashes (as by kill -9), its connections are reset.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use roost_config::{TlsConfig, TlsMode};
use roost_platform::tls::{self, MaybeTlsAcceptor, TlsLinks};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::transport::server::{Connected, TcpConnectInfo};

use super::power::PowerState;

/// The maximum number of connections per node.
const CONNECTIONS_MAX: usize = 4096;

/// Accepts connections forever. With `record_dir`, each connection copies the bytes it receives to a file there.
pub fn incoming(
    listener: TcpListener,
    power: watch::Receiver<PowerState>,
    record_dir: Option<PathBuf>,
    acceptor: Option<Arc<MaybeTlsAcceptor>>,
) -> impl Stream<Item = io::Result<Connection>> {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accepted = futures::stream::unfold((listener, slots), |(listener, slots)| async move {
        // The semaphore is never closed. An accept error stops the node's server, which then restarts.
        let slot = slots.clone().acquire_owned().await.ok()?;
        Some((listener.accept().await.map(|(socket, _)| (socket, slot)), (listener, slots)))
    });
    let secured = accepted.map_ok(move |(socket, slot)| {
        handshake(socket, acceptor.clone()).map(|stream| Ok(stream.ok().map(|stream| (stream, slot))))
    });
    secured.try_buffer_unordered(CONNECTIONS_MAX).try_filter_map(futures::future::ok).map(move |secured| {
        let (stream, slot) = secured?;
        let recording =
            record_dir.as_ref().map(|dir| File::create(dir.join(recording_name(stream.socket())))).transpose()?;
        Ok(Connection { recording, ..Connection::new(stream, power.clone(), slot) })
    })
}

fn recording_name(socket: &TcpStream) -> String {
    [socket.local_addr(), socket.peer_addr()].map(|addr| addr.map_or(0, |addr| addr.port()).to_string()).join("-")
}

async fn handshake(socket: TcpStream, acceptor: Option<Arc<MaybeTlsAcceptor>>) -> io::Result<tls::MaybeTlsStream> {
    // A failure only affects latency.
    let _ = socket.set_nodelay(true);
    match acceptor {
        Some(acceptor) => acceptor.accept(socket).await,
        None => Ok(tls::MaybeTlsStream::Plain(socket)),
    }
}

/// Loads the TLS certificates from `dir`. As in Milvus, plaintext connections are rejected.
pub fn acceptor(dir: &Path) -> io::Result<Option<Arc<MaybeTlsAcceptor>>> {
    let [certificate, key, ca] = ["milvus.crt", "milvus.key", "ca.crt"].map(|name| Some(dir.join(name)));
    let settings = TlsConfig { mode: Some(TlsMode::Require), certificate, key, authority: ca, ..TlsConfig::default() };
    Ok(TlsLinks::load(&settings).map_err(io::Error::other)?.internal.acceptor)
}

pub struct Connection {
    stream: tls::MaybeTlsStream,
    generation: u64,
    power: watch::Receiver<PowerState>,
    /// Completes on the next change of the power state.
    change: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Receives a copy of all bytes read.
    recording: Option<File>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn new(stream: tls::MaybeTlsStream, power: watch::Receiver<PowerState>, slot: OwnedSemaphorePermit) -> Self {
        let generation = power.borrow().generation;
        let change = changed(power.clone());
        Connection { stream, generation, power, change, recording: None, _slot: slot }
    }

    /// Pending while the node is paused. The task is woken when the node resumes or crashes.
    fn poll_running(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let power = *self.power.borrow_and_update();
            if self.change.as_mut().poll(context).is_ready() {
                self.change = changed(self.power.clone());
                continue;
            }
            if !power.on || power.port_closed || power.generation != self.generation {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, "the node crashed")));
            }
            return if power.paused { Poll::Pending } else { Poll::Ready(Ok(())) };
        }
    }
}

/// Completes when the power state changes. Never completes if the sender is dropped.
fn changed(mut power: watch::Receiver<PowerState>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        if power.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    })
}

impl Connected for Connection {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.socket().connect_info()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_running(context))?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let read = buffer.filled().get(before..).unwrap_or_default();
        Poll::Ready(self.recording.as_mut().map_or(Ok(()), |recording| recording.write_all(read)))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_running(context))?;
        Pin::new(&mut self.stream).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_running(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
