//! Lifecycle steps that inject machine faults (crashes, freezes, partitions, power loss) or let time pass.

use std::time::Duration;

use anyhow::{Result, ensure};
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use tokio::time::{Instant, sleep};
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use super::checks::{Promise, insist};
use super::runner::is_simulated;
use super::site::Impairment;
use super::world::World;
use crate::support::client::channel;

/// The simulated host of the clients, `roostctl` and the Milvus nodes. Roost hosts are numbered from 1.
const CLIENT_HOST: usize = 0;
const SLOW_CALL_TIMEOUT: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[allow(unsafe_code, reason = "the function exists only under lockstep")]
fn set_link_cut(from: usize, to: usize, is_cut: bool) -> Result<()> {
    // SAFETY: The name is a C string.
    let function = unsafe { libc::dlsym(libc::RTLD_DEFAULT, c"lockstep_cut".as_ptr()) };
    ensure!(!function.is_null(), "only the simulation cuts links");
    // SAFETY: This is its signature in tests/lockstep.
    let function: extern "C" fn(u8, u8, bool) = unsafe { std::mem::transmute(function) };
    function(from.try_into()?, to.try_into()?, is_cut);
    Ok(())
}

/// Opens a call and never sends its request message.
async fn send_stalled_call(address: &str) {
    let mut request = tonic::Request::new(futures::stream::pending::<CreateCollectionRequest>());
    request.set_timeout(SLOW_CALL_TIMEOUT);
    let path = http::uri::PathAndQuery::from_static("/milvus.proto.milvus.MilvusService/CreateCollection");
    let mut grpc = Grpc::new(channel(address));
    if grpc.ready().await.is_ok() {
        let _ = grpc.client_streaming(request, path, ProstCodec::<_, ()>::default()).await;
    }
}

impl World<'_> {
    pub async fn kill(&mut self, node: usize) -> Result<()> {
        if !self.site.can_spare(node) {
            return Ok(());
        }
        self.site.nodes[node].kill()?;
        self.expect_tolerated(node, Impairment::Down, &["member_down"]).await
    }

    pub async fn freeze(&mut self, node: usize) -> Result<()> {
        if !self.site.can_spare(node) {
            return Ok(());
        }
        self.site.nodes[node].pause()?;
        self.expect_tolerated(node, Impairment::Unreachable, &["member_down"]).await
    }

    /// `variant` selects which directions are cut, and whether clients are cut off too.
    pub async fn isolate(&mut self, node: usize, variant: usize) -> Result<()> {
        if !self.site.can_spare(node) || !is_simulated() {
            return Ok(());
        }
        let peers = self.site.indexes().filter(|other| *other != node).map(|other| other + 1);
        for other in peers.chain(variant.is_multiple_of(4).then_some(CLIENT_HOST)) {
            let directions = [(node + 1, other), (other, node + 1)].into_iter().enumerate();
            directions
                .filter(|(index, _)| *index != variant % 3)
                .try_for_each(|(_, (from, to))| set_link_cut(from, to, true))?;
        }
        self.expect_tolerated(node, Impairment::Unreachable, &["member_down", "member_behind"]).await
    }

    pub fn reconnect(&mut self, node: usize) -> Result<()> {
        for other in (CLIENT_HOST..=self.site.nodes.len()).filter(|_| is_simulated()) {
            set_link_cut(node + 1, other, false)?;
            set_link_cut(other, node + 1, false)?;
        }
        self.site.nodes[node].resume()
    }

    async fn expect_tolerated(&mut self, node: usize, impairment: Impairment, problems: &[&str]) -> Result<()> {
        self.site.impairments[node] = Some(impairment);
        self.expect_available().await?;
        self.site.expect_problem_of(Some(self.site.id_of(node).await?), problems).await
    }

    pub async fn restart(&mut self, node: usize) -> Result<()> {
        if !self.site.can_spare(node) {
            return Ok(());
        }
        self.site.nodes[node].terminate()?;
        self.expect_exit(node, 0, Promise::Commands).await?;
        self.site.nodes[node].start()?;
        self.check_keys().await
    }

    pub async fn expect_exit(&mut self, node: usize, code: i32, promise: Promise) -> Result<()> {
        let node = &mut self.site.nodes[node];
        insist(promise, async || match node.has_exited_with(code) {
            Ok(true) => Ok(()),
            _ => Err(format!("node {} has not ended with code {code}", node.id)),
        })
        .await
    }

    /// With `all_nodes`, every node loses power, and `node` restarts first and runs alone for a while.
    pub async fn lose_power(&mut self, node: usize, all_nodes: bool) -> Result<()> {
        if !self.site.is_whole() {
            return Ok(());
        }
        for victim in self.site.indexes().filter(|other| all_nodes || *other == node) {
            self.site.nodes[victim].lose_power(true)?;
        }
        self.site.nodes[node].start()?;
        if all_nodes {
            self.site.expect_problem(&["no_quorum"]).await?;
        }
        self.site.start_all()?;
        self.check_keys().await?;
        self.check_rows().await
    }

    pub fn spawn_stalled_calls(&mut self) -> Result<()> {
        for address in self.site.indexes().map(|node| self.site.addrs(node).client) {
            self.writers.spawn(async move {
                loop {
                    tokio::join!(send_stalled_call(&address), sleep(Duration::from_millis(200)));
                }
            });
        }
        Ok(())
    }

    /// The longer waits exceed the collection load timeout and the retention period of dropped files.
    pub async fn wait(&mut self, variant: usize) -> Result<()> {
        let seconds = match variant {
            _ if !is_simulated() => 2,
            ..70 => 20,
            70..92 => 120,
            92..100 => 660,
            _ => 15_000,
        };
        let deadline = Instant::now() + Duration::from_secs(seconds);
        while Instant::now() < deadline {
            sleep(CHECK_INTERVAL.min(deadline - Instant::now())).await;
            self.check_running()?;
            self.check_rows().await?;
        }
        self.site.problems().await;
        self.site.check_files().await
    }
}
