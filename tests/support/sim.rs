//! Runs `roost-sim`, the simulated Milvus nodes, as a child process, and wraps its control API.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use roost_state_machine::pb::sim::sim_client::SimClient;
use roost_state_machine::pb::sim::{
    FlushRequest, Knobs, Metrics, Node, NodesRequest, NodesResponse, Power, RepeatRequest, RowsRequest, SwitchRequest,
    WalsRequest, WalsResponse, WriteRequest,
};
use tonic::Status;
use tonic::transport::Channel;

use super::client::channel;

/// The simulation answers immediately unless it has exited.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// For calls that wait for nodes, such as writes and flushes.
const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of log lines that a failed test prints.
const TAIL_LINES: usize = 40;

pub struct Sim {
    child: Child,
    control: SimClient<Channel>,
    /// Stays readable when the cluster has removed its directory.
    log: File,
}

impl Sim {
    /// Starts the simulation. It logs to `home` and listens for control calls at `control`.
    pub fn start(program: &Path, home: &Path, control: &str, arguments: &[String]) -> io::Result<Self> {
        Self::start_on(0, program, home, control, arguments)
    }

    /// Like [`Self::start`], but under `lockstep` on this host.
    pub fn start_on(host: u8, program: &Path, home: &Path, control: &str, arguments: &[String]) -> io::Result<Self> {
        let path = home.join("roost-sim.log");
        let log = File::create(&path)?;
        let mut command = Command::new(program);
        command.env_remove("ROOST_CLUSTER_SECRET").args(["run", "--log-level", "info,roost=debug"]);
        command.args(["--control", control]).args(arguments).env("LOCKSTEP_HOST", host.to_string());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        Ok(Sim { child: command.spawn()?, control: SimClient::new(channel(control)), log: File::open(path)? })
    }

    /// Returns a client for other control calls.
    pub fn control(&self) -> SimClient<Channel> {
        self.control.clone()
    }

    /// Returns all nodes by number, and none while the process is starting.
    pub async fn nodes(&self) -> Result<Vec<Node>, Status> {
        Ok(self.list_nodes().await?.nodes)
    }

    /// Returns the violations that the nodes recorded, such as sessions that expired early.
    pub async fn violations(&self) -> Result<Vec<String>, Status> {
        Ok(self.list_nodes().await?.violations)
    }

    async fn list_nodes(&self) -> Result<NodesResponse, Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(CALL_TIMEOUT, control.nodes(NodesRequest {})).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("roost-sim"))??.into_inner())
    }

    /// A graceful stop that takes more than a second goes on in the background.
    pub async fn power(&self, number: u32, power: Power) -> Result<(), Status> {
        self.switch(SwitchRequest { number, power: power.into(), ..SwitchRequest::default() }).await
    }

    /// Stops a node gracefully, and restarts it with another Milvus version.
    pub async fn set_version(&self, number: u32, version: &str) -> Result<(), Status> {
        let mut control = self.control();
        let request = SwitchRequest { number, milvus_version: version.to_owned(), ..SwitchRequest::default() };
        let reply = tokio::time::timeout(LONG_TIMEOUT, control.switch(request)).await;
        reply.map_err(|_| Status::deadline_exceeded("roost-sim"))?.map(drop)
    }

    pub async fn set_knobs(&self, number: u32, knobs: Knobs) -> Result<(), Status> {
        self.switch(SwitchRequest { number, knobs: Some(knobs), ..SwitchRequest::default() }).await
    }

    /// Sets the values that a node reports in GetMetrics.
    pub async fn set_metrics(&self, number: u32, metrics: Metrics) -> Result<(), Status> {
        self.switch(SwitchRequest { number, metrics: Some(metrics), ..SwitchRequest::default() }).await
    }

    async fn switch(&self, request: SwitchRequest) -> Result<(), Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(CALL_TIMEOUT, control.switch(request)).await;
        reply.map_err(|_| Status::deadline_exceeded("roost-sim"))?.map(drop)
    }

    /// Returns the append history of each WAL.
    pub async fn wals(&self) -> Result<WalsResponse, Status> {
        self.wals_after(0).await
    }

    /// Like [`Self::wals`], but only with broadcasts whose ids are greater than `after_broadcast`.
    pub async fn wals_after(&self, after_broadcast: u64) -> Result<WalsResponse, Status> {
        let mut control = self.control();
        let request = WalsRequest { after_broadcast, ..WalsRequest::default() };
        let reply = tokio::time::timeout(CALL_TIMEOUT, control.wals(request)).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("roost-sim"))??.into_inner())
    }

    /// Writes rows and deletes. A rejected write was not applied, but a broken connection leaves the outcome unknown.
    pub async fn write(&self, request: WriteRequest) -> Result<(), Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(LONG_TIMEOUT, control.write(request)).await;
        reply.map_err(|_| Status::deadline_exceeded("write"))?.map(drop)
    }

    /// Appends the latest broadcast of each of the collection's vchannels once more.
    pub async fn repeat_broadcast(&self, collection_id: i64) -> Result<(), Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(LONG_TIMEOUT, control.repeat(RepeatRequest { collection_id })).await;
        reply.map_err(|_| Status::deadline_exceeded("repeat"))?.map(drop)
    }

    /// Waits until all written rows are in files. Returns the segments that were sealed.
    pub async fn flush(&self, collection_id: i64) -> Result<Vec<i64>, Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(LONG_TIMEOUT, control.flush(FlushRequest { collection_id })).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("flush"))??.into_inner().segment_ids)
    }

    /// Returns the keys that a strongly consistent search finds, in ascending order. A key that is found twice is
    /// listed twice.
    pub async fn keys(&self, collection_id: i64) -> Result<Vec<i64>, Status> {
        let mut control = self.control();
        let reply = tokio::time::timeout(CALL_TIMEOUT, control.rows(RowsRequest { collection_id })).await;
        Ok(reply.map_err(|_| Status::deadline_exceeded("rows"))??.into_inner().keys)
    }
}

impl Drop for Sim {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = io::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().filter(|line| !line.contains("DEBUG")).collect();
            eprintln!("---- roost-sim\n{}", lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n"));
        }
    }
}
