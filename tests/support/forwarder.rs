//! A local TCP forwarder that can be killed and restarted, like a sidecar in front of a node.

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
    listener: Option<TcpListener>,
    tasks: JoinSet<()>,
}

impl Forwarder {
    /// Listens on a free port. Connections wait for [`Self::forward`].
    pub fn listen() -> io::Result<Self> {
        let reserved = bind_reusable((Ipv4Addr::LOCALHOST, 0).into())?;
        let address = reserved.local_addr()?;
        let listener = Some(bind_reusable(address)?.listen(BACKLOG)?);
        Ok(Forwarder { address, _reserved: reserved, listener, tasks: JoinSet::new() })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards connections to `target`, unless it does so already.
    pub fn forward(&mut self, target: &str) -> io::Result<()> {
        if self.tasks.is_empty() {
            let listener = self.listener.take().map_or_else(|| bind_reusable(self.address)?.listen(BACKLOG), Ok)?;
            self.tasks.spawn(serve(listener, target.to_owned()));
        }
        Ok(())
    }

    /// Closes all connections, and refuses new ones.
    pub async fn kill(&mut self) {
        self.listener = None;
        self.tasks.shutdown().await;
    }
}

pub(crate) fn bind_reusable(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseport(true)?;
    socket.bind(address)?;
    Ok(socket)
}

async fn serve(listener: TcpListener, target: String) {
    let mut connections = JoinSet::new();
    loop {
        if let Ok((client, _)) = listener.accept().await {
            connections.spawn(relay(client, target.clone()));
        }
        while connections.try_join_next().is_some() {}
    }
}

async fn relay(mut client: TcpStream, target: String) -> io::Result<()> {
    let mut upstream = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    copy_bidirectional(&mut client, &mut upstream).await.map(drop)
}
