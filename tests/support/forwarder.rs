//! A TCP forwarder on this machine that can die and return, like a sidecar in front of a node.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;

const BACKLOG: u32 = 128;

pub struct Forwarder {
    address: SocketAddr,
    /// Keeps the port while nothing listens on it.
    _reserved: TcpSocket,
    /// Holds the connections that arrive before the target is known.
    waiting: Option<TcpListener>,
    serving: JoinSet<()>,
}

impl Forwarder {
    /// Listens on a free port. Connections wait for [`Self::forward`].
    pub fn listen() -> io::Result<Self> {
        let reserved = bound((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = reserved.local_addr()?;
        let waiting = Some(bound(address)?.listen(BACKLOG)?);
        Ok(Forwarder { address, _reserved: reserved, waiting, serving: JoinSet::new() })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards connections to `target`, unless it does so already.
    pub fn forward(&mut self, target: &str) -> io::Result<()> {
        if self.serving.is_empty() {
            let listener = self.waiting.take().map_or_else(|| bound(self.address)?.listen(BACKLOG), Ok)?;
            self.serving.spawn(serve(listener, target.to_owned()));
        }
        Ok(())
    }

    /// Closes all connections, and refuses new ones.
    pub async fn kill(&mut self) {
        self.waiting = None;
        self.serving.shutdown().await;
    }
}

fn bound(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    Ok(socket)
}

async fn serve(listener: TcpListener, target: String) {
    let mut connections = JoinSet::new();
    loop {
        if let Ok((caller, _)) = listener.accept().await {
            connections.spawn(relay(caller, target.clone()));
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn relay(mut caller: TcpStream, target: String) -> io::Result<()> {
    let mut called = TcpStream::connect(target).await?;
    caller.set_nodelay(true)?;
    called.set_nodelay(true)?;
    copy_bidirectional(&mut caller, &mut called).await.map(drop)
}
