//! A TCP forwarder that passes only a limited number of bytes to the server, to stall a command midway.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::support::soon;

pub struct Valve {
    pub address: String,
    bytes: Arc<Semaphore>,
    _serving: JoinSet<()>,
}

impl Valve {
    pub async fn start(server: String, bytes: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let bytes = Arc::new(Semaphore::new(bytes));
        let mut serving = JoinSet::new();
        serving.spawn(serve(listener, server, bytes.clone()));
        Valve { address, bytes, _serving: serving }
    }

    /// Waits until the allowed bytes have passed.
    pub async fn wait_closed(&self) {
        soon("the valve closes", async || (self.bytes.available_permits() == 0).then_some(())).await;
    }

    pub fn open(&self) {
        self.bytes.add_permits(1 << 30);
    }
}

async fn serve(listener: TcpListener, server: String, bytes: Arc<Semaphore>) {
    let mut connections = JoinSet::new();
    while let Ok((caller, _)) = listener.accept().await {
        connections.spawn(relay(caller, server.clone(), bytes.clone()));
    }
}

async fn relay(mut caller: TcpStream, server: String, bytes: Arc<Semaphore>) -> io::Result<()> {
    let mut upstream = TcpStream::connect(server).await?;
    caller.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let (mut from_caller, mut to_caller) = caller.split();
    let (mut from_server, mut to_server) = upstream.split();
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let read @ 1.. = from_caller.read(&mut buffer).await? {
            bytes.acquire_many(read as u32).await.unwrap().forget();
            to_server.write_all(&buffer[..read]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_caller) => ended.map(drop),
    }
}
