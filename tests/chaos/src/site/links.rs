//! The network. In simulated time, `lockstep` troubles any link. In real time, the nodes' shims send their calls to
//! each other's peer ports through TCP proxies in this process, and only those links can be troubled.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::faults::LinkRule;
use super::is_simulated;

const CHUNK_BYTES: usize = 64 << 10;
const RESETS_IN_FLIGHT: usize = 256;

/// The source host, the destination host and the port that was called.
type Route = (u8, u8, u16);

pub struct Links {
    rules: watch::Sender<Vec<LinkRule>>,
    resets: broadcast::Sender<Route>,
    proxies: JoinSet<()>,
}

impl Links {
    pub fn new() -> Self {
        let resets = broadcast::Sender::new(RESETS_IN_FLIGHT);
        Links { rules: watch::Sender::default(), resets, proxies: JoinSet::new() }
    }

    /// Returns the port at which `from` reaches this port of `to`.
    pub async fn route(&mut self, from: u8, to: u8, port: u16) -> Result<u16> {
        if is_simulated() {
            return Ok(port);
        }
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let proxy_port = listener.local_addr()?.port();
        let rules = self.rules.subscribe();
        let resets = self.resets.clone();
        self.proxies.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(client, (from, to, port), rules.clone(), resets.subscribe()));
            }
        });
        Ok(proxy_port)
    }

    pub fn set(&self, rules: &[LinkRule]) -> Result<()> {
        if *self.rules.borrow() == rules {
            return Ok(());
        }
        self.rules.send_replace(rules.to_vec());
        if is_simulated() {
            lockstep::<extern "C" fn(*const LinkRule, usize)>(c"lockstep_set_links")?(rules.as_ptr(), rules.len());
        }
        Ok(())
    }

    /// Port 0 stands for all.
    pub fn reset(&self, from: u8, to: u8, port: u16) -> Result<()> {
        if is_simulated() {
            lockstep::<extern "C" fn(u8, u8, u16)>(c"lockstep_reset")?(from, to, port);
        }
        // There may be no connection.
        let _ = self.resets.send((from, to, port));
        Ok(())
    }
}

/// `F` must be the signature of this function in tests/lockstep.
#[allow(unsafe_code, reason = "the function exists only under lockstep")]
fn lockstep<F: Copy>(name: &std::ffi::CStr) -> Result<F> {
    // SAFETY: The name is a C string.
    let function = unsafe { libc::dlsym(libc::RTLD_DEFAULT, name.as_ptr()) };
    ensure!(!function.is_null(), "lockstep lacks {name:?}");
    // SAFETY: `F` is a function pointer.
    Ok(unsafe { std::mem::transmute_copy(&function) })
}

async fn forward(
    client: TcpStream,
    (from, to, port): Route,
    rules: watch::Receiver<Vec<LinkRule>>,
    mut resets: broadcast::Receiver<Route>,
) -> Result<()> {
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (client_reader, client_writer) = client.into_split();
    let (server_reader, server_writer) = server.into_split();
    let reset = async { while ![Ok((from, to, port)), Ok((from, to, 0))].contains(&resets.recv().await) {} };
    tokio::select! {
        result = pump(client_reader, server_writer, (from, to, port), rules.clone()) => result,
        result = pump(server_reader, client_writer, (to, from, port), rules) => result,
        () = reset => Ok(()),
    }
}

/// Bytes that a cut holds back arrive when it ends, as after TCP's retransmissions.
async fn pump(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    (from, to, port): Route,
    mut rules: watch::Receiver<Vec<LinkRule>>,
) -> Result<()> {
    let delay = |rules: &[LinkRule]| {
        let applies = |rule: &&LinkRule| rule.from == from && rule.to == to && [0, port].contains(&rule.port);
        rules.iter().filter(applies).map(|rule| rule.delay_ns).max().unwrap_or(0)
    };
    let mut chunk = vec![0; CHUNK_BYTES];
    while let count @ 1.. = reader.read(&mut chunk).await? {
        let delay_ns = delay(&rules.wait_for(|rules| delay(rules) != LinkRule::CUT).await?);
        if delay_ns > 0 {
            sleep(Duration::from_nanos(rand::random_range(0..delay_ns))).await;
        }
        writer.write_all(&chunk[..count]).await?;
    }
    Ok(())
}
