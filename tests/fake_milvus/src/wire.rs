//! The sockets of a simulated node, which can be cut off (as by kill -9) or stand still (as by SIGSTOP): what was sent
//! to a paused node waits in the kernel, and connections of a crashed one are reset.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use roost_core::config::{Tls, TlsMode};
use roost_core::tls::{self, Acceptor, Links};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Connections of one node.
const CONNECTIONS_MAX: usize = 4096;

/// What a node's sockets do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Current {
    /// How often it crashed. A connection lives no longer than the life in which it was made.
    pub life: u64,
    pub on: bool,
    pub paused: bool,
}

/// Connections as they come, without end. With a `recording` folder, each copies what it receives into a file there.
pub fn incoming(
    listener: TcpListener,
    current: watch::Receiver<Current>,
    recording: Option<PathBuf>,
    acceptor: Option<Arc<Acceptor>>,
) -> impl Stream<Item = io::Result<Wire>> {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accepted = futures::stream::unfold((listener, slots), |(listener, slots)| async move {
        // The semaphore is never closed; an error of accept ends the node's server, which is then started again.
        let slot = slots.clone().acquire_owned().await.ok()?;
        Some((listener.accept().await.map(|(socket, _)| (socket, slot)), (listener, slots)))
    });
    let secured = accepted.map_ok(move |(socket, slot)| {
        secure(socket, acceptor.clone()).map(|stream| Ok(stream.ok().map(|stream| (stream, slot))))
    });
    secured.try_buffer_unordered(CONNECTIONS_MAX).try_filter_map(futures::future::ok).map(move |secured| {
        let (stream, slot) = secured?;
        let copy = recording.as_ref().map(|folder| File::create(folder.join(ports(stream.socket())))).transpose()?;
        Ok(Wire { copy, ..Wire::new(stream, current.clone(), slot) })
    })
}

fn ports(socket: &TcpStream) -> String {
    [socket.local_addr(), socket.peer_addr()].map(|end| end.map_or(0, |end| end.port()).to_string()).join("-")
}

async fn secure(socket: TcpStream, acceptor: Option<Arc<Acceptor>>) -> io::Result<tls::Stream> {
    // A latency matter only.
    let _ = socket.set_nodelay(true);
    match acceptor {
        Some(acceptor) => acceptor.accept(socket).await,
        None => Ok(tls::Stream::Plain(socket)),
    }
}

/// Like Milvus' own, it takes no plain connection.
pub fn acceptor(folder: &Path) -> io::Result<Option<Arc<Acceptor>>> {
    let [certificate, key, authority] = ["milvus.crt", "milvus.key", "ca.crt"].map(|name| Some(folder.join(name)));
    let settings = Tls { mode: Some(TlsMode::Require), certificate, key, authority, ..Tls::default() };
    Ok(Links::load(&settings).map_err(io::Error::other)?.internal.acceptor)
}

/// One connection.
pub struct Wire {
    stream: tls::Stream,
    life: u64,
    current: watch::Receiver<Current>,
    /// Ends with the next change.
    change: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Gets all bytes that are read.
    copy: Option<File>,
    _slot: OwnedSemaphorePermit,
}

impl Wire {
    fn new(stream: tls::Stream, current: watch::Receiver<Current>, slot: OwnedSemaphorePermit) -> Self {
        let life = current.borrow().life;
        let change = changed(current.clone());
        Wire { stream, life, current, change, copy: None, _slot: slot }
    }

    /// Ready while the node runs; a waiting task is woken when it is resumed or cut off.
    fn poll_current(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            let current = *self.current.borrow_and_update();
            if self.change.as_mut().poll(context).is_ready() {
                self.change = changed(self.current.clone());
                continue;
            }
            if !current.on || current.life != self.life {
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionReset, "the node crashed")));
            }
            return if current.paused { Poll::Pending } else { Poll::Ready(Ok(())) };
        }
    }
}

/// Ends when the value differs from the one that `current` has seen, and never if its sender is gone.
fn changed(mut current: watch::Receiver<Current>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(async move {
        if current.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    })
}

impl Connected for Wire {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.socket().connect_info()
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_current(context))?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let read = buffer.filled().get(before..).unwrap_or_default();
        Poll::Ready(self.copy.as_mut().map_or(Ok(()), |copy| copy.write_all(read)))
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_current(context))?;
        Pin::new(&mut self.stream).poll_write(context, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_current(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
