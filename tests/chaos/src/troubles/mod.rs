//! The troubles. Each begins and ends at its own time, whatever the others and the users do. It says so in the history,
//! and checks nothing.

mod victim;

use std::time::Duration;

use anyhow::Result;
use roost_state_machine::pb::milvus::CreateCollectionRequest;
use roost_state_machine::pb::streaming::StreamingCode;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::client::Grpc;
use tonic_prost::ProstCodec;

use crate::plan::Kind::*;
use crate::plan::{Port, Scope, Trouble};
use crate::site::faults::{Faults, LinkRule, NodeFaults, Process, WorkerFaults};
use crate::site::login::Login;
use crate::site::{Site, port_of};
use crate::support::client::channel;

const STALLED_CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The run began at `start`. The trouble ends at `end` at the latest.
pub async fn run(site: &Site, trouble: &Trouble, start: Instant, end: Instant) -> Result<()> {
    sleep_until(start + Duration::from_secs_f64(trouble.at)).await;
    if trouble.kind.may_cost_disk() {
        return victim::run(site, trouble, end).await;
    }
    let end = end_of(trouble, end);
    let _open = site.history.trouble(trouble.clone());
    let rules = link_rules(site, trouble);
    let impairment = site.impair(faults_of(trouble.clone(), rules.clone())).await?;
    let activity = async {
        match trouble.kind {
            Reset => reset_links(site, &rules, trouble.delay()).await?,
            LoseChannels => lose_channels(site, trouble).await?,
            StallCalls => {
                drop(futures::future::join_all(trouble.hits.iter().map(|node| stall_calls(site, *node))).await)
            }
            _ => std::future::pending().await,
        }
        Ok(())
    };
    let result = timeout_at(end, activity).await.unwrap_or(Ok(()));
    drop(impairment);
    // What was delayed last is still on its way.
    if [SlowSync, Delay].contains(&trouble.kind) {
        sleep(trouble.delay()).await;
    }
    result
}

/// Returns the end of a trouble that begins now.
fn end_of(trouble: &Trouble, end_of_run: Instant) -> Instant {
    end_of_run.min(Instant::now() + Duration::from_secs_f64(trouble.lasts))
}

fn faults_of(trouble: Trouble, rules: Vec<LinkRule>) -> impl Fn(&mut Faults) {
    move |faults| match trouble.kind.scope() {
        Scope::Links => faults.links.extend(&rules),
        Scope::Workers(_) => {
            for number in &trouble.hits {
                impair_worker(&trouble, faults.worker(*number));
            }
        }
        _ => {
            for number in &trouble.hits {
                impair_node(&trouble, faults.node(*number));
            }
        }
    }
}

fn impair_node(trouble: &Trouble, node: &mut NodeFaults) {
    let control = &mut node.control;
    let strength = trouble.strength as i64;
    let delay_us = trouble.delay().as_micros() as i64;
    match trouble.kind {
        Kill => node.make(Process::Killed),
        Stop => node.make(Process::Stopped),
        PowerLoss => node.make(Process::Unpowered),
        Freeze => node.make(Process::Frozen),
        Suspend => node.make(Process::Suspended),
        OtherSetting => node.has_other_setting = true,
        PowerLossAtWrite => control.power_fails_at = strength,
        StallRaft => control.stall_us += delay_us,
        SlowSync => control.sync_delay_us += delay_us,
        FailSync => control.syncs_fail = true,
        FailWrites => control.writes_fail = true,
        FailReads => control.failed_reads_ppm = strength,
        TimeOutProposals => control.late_proposals_ppm = strength,
        HangDisk => control.disk_hangs = true,
        FillDisk => control.free_bytes = strength << 20,
        ClockAhead => control.clock_step_ns += delay_us * 1000,
        ClockBehind => control.clock_step_ns -= delay_us * 1000,
        ClockDrift => control.drift_ppm = strength,
        SlowStore => control.store_delay_us += delay_us,
        FailStore => {
            // The shim refuses only what it delays.
            control.store_delay_us += 1;
            control.store_refused_percent += strength;
        }
        HangStore => control.store_hangs = true,
        _ => {}
    }
}

fn impair_worker(trouble: &Trouble, worker: &mut WorkerFaults) {
    let knobs = &mut worker.knobs;
    match trouble.kind {
        CrashWorker => worker.is_crashed = true,
        StopWorker => worker.is_stopped = true,
        PauseWorker => worker.is_paused = true,
        IsolateWorker => knobs.isolated = true,
        UnreachableWorker => knobs.unreachable = true,
        ClosedPort => knobs.closed_port = true,
        SlowWorker => knobs.slow_ms += trouble.delay().as_millis() as u32,
        MuteWal => knobs.mute = true,
        RejectChannels => knobs.reject = StreamingCode::Inner.into(),
        KeepChannels => knobs.keeps_channels = true,
        StuckLoads => knobs.stuck_loads = true,
        TakeMemory => knobs.taken_memory_percent = knobs.taken_memory_percent.max(100 - trouble.strength as u32),
        FillWorkerDisk => knobs.full_disk = true,
        _ => {}
    }
}

fn link_rules(site: &Site, trouble: &Trouble) -> Vec<LinkRule> {
    let delay_ns = match trouble.kind {
        Cut => LinkRule::CUT,
        Delay => trouble.delay().as_nanos() as u64,
        _ => 0,
    };
    let port_at = |node: u8, port: Port| {
        let addresses = site.address(node);
        port_of(match port {
            Port::Client => &addresses.client,
            Port::Internal => &addresses.internal,
            Port::Peer => &addresses.peer,
        })
    };
    let mut rules = Vec::new();
    for (from, to) in trouble.links() {
        let nodes = [from, to].into_iter().filter(|host| site.numbers().contains(host));
        let ports = trouble.port.map_or(vec![0], |port| nodes.map(|node| port_at(node, port)).collect());
        rules.extend(ports.into_iter().map(|port| LinkRule { from, to, port, delay_ns }));
    }
    rules
}

async fn reset_links(site: &Site, rules: &[LinkRule], interval: Duration) -> Result<()> {
    loop {
        rules.iter().try_for_each(|rule| site.links.reset(rule.from, rule.to, rule.port))?;
        sleep(interval).await;
    }
}

/// A node loses them at the moment at which its knob is set.
async fn lose_channels(site: &Site, trouble: &Trouble) -> Result<()> {
    loop {
        for number in trouble.hits.clone() {
            site.impair(move |faults| faults.worker(number).knobs.loses_channels = true).await?;
        }
        sleep(trouble.delay()).await;
    }
}

/// Keeps a call open whose message never comes.
async fn stall_calls(site: &Site, node: u8) {
    let path = http::uri::PathAndQuery::from_static("/milvus.proto.milvus.MilvusService/CreateCollection");
    loop {
        let mut request = Login::root().request(futures::stream::pending::<CreateCollectionRequest>());
        request.set_timeout(STALLED_CALL_TIMEOUT);
        let mut grpc = Grpc::new(channel(&site.address(node).client));
        if grpc.ready().await.is_ok() {
            let _ = grpc.client_streaming(request, path.clone(), ProstCodec::<_, ()>::default()).await;
        }
        sleep(Duration::from_secs(1)).await;
    }
}
