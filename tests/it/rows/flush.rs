//! Tests flushes sent to Roost's client port, for which Roost writes to the WALs without a proxy.

use roost::pb::common::SegmentState;
use roost::pb::milvus::{FlushAllRequest, FlushRequest, GetFlushAllStateRequest, GetPersistentSegmentInfoRequest};
use roost::pb::sim::Power;

use super::TIMEOUT;
use super::leader::call;
use super::life::{NAME, TestEnv};
use crate::support::client::{ClientError, check_status};
use crate::support::config::Settings;
use crate::support::{eventually, soon};

/// Turns off the limit of one flush in ten seconds.
fn no_flush_limit() -> Settings {
    vec![("ROOST_QUOTA_FLUSH", "{enabled: false}".to_owned())]
}

impl TestEnv {
    /// Requests a flush once without retrying, like pymilvus.
    async fn flush_as_client(&mut self) -> Result<(), ClientError> {
        let request = FlushRequest { collection_names: vec![NAME.into()], ..FlushRequest::default() };
        let response = self.client().milvus.flush(request).await.map_err(ClientError::Grpc)?;
        check_status(response.into_inner().status)
    }

    async fn flushed_rows(&mut self) -> i64 {
        let request = GetPersistentSegmentInfoRequest { collection_name: NAME.into(), ..Default::default() };
        let segments = call!(self, milvus.get_persistent_segment_info(request)).infos;
        segments.iter().filter(|segment| segment.state() == SegmentState::Flushed).map(|segment| segment.num_rows).sum()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_flush_all_flushes_the_rows_before_it() {
    let mut env = TestEnv::start().await;
    let mut before = 0;
    for round in 1..=3 {
        env.insert(round * 10..round * 10 + 10, 0).await;
        let flush_all_ts = call!(env, milvus.flush_all(FlushAllRequest::default())).flush_all_ts;
        assert!(flush_all_ts > before, "round {round} got the answer of an earlier one");
        before = flush_all_ts;
        let request = GetFlushAllStateRequest { flush_all_ts, ..GetFlushAllStateRequest::default() };
        eventually("all is flushed", TIMEOUT, async || {
            call!(env, milvus.get_flush_all_state(request)).flushed.then_some(())
        })
        .await;
        assert_eq!(env.flushed_rows().await, round * 10);
    }
    env.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flush_follows_its_channel_to_the_next_node() {
    let mut settings = no_flush_limit();
    settings.push(("ROOST_STREAMING_BALANCER_MIN_INTERVAL_MS", "0".to_owned()));
    let mut env = TestEnv::start_with(settings, 3).await;
    let described = env.client().describe(NAME).await.unwrap();
    let pchannel = &described.physical_channel_names[0];
    for (round, fault) in (1..).zip([Power::Crashed, Power::Paused, Power::Stopped]) {
        env.insert(round * 10..round * 10 + 10, 0).await;
        let owner = soon("both streaming nodes have channels", async || {
            let mut nodes = env.sim.nodes().await.ok()?;
            nodes.retain(|node| node.server_id != 0 && !node.channels.is_empty());
            let owner = nodes.iter().find(|node| node.channels.iter().any(|channel| channel.name == *pchannel))?;
            (nodes.len() == 2).then_some(owner.number)
        })
        .await;
        env.sim.power(owner, fault).await.unwrap();
        env.flush_as_client().await.unwrap_or_else(|error| panic!("the owner is {fault:?}: {error:?}"));
        eventually("the rows are flushed", TIMEOUT, async || (env.flushed_rows().await == round * 10).then_some(()))
            .await;
        env.sim.power(owner, Power::Running).await.unwrap();
    }
    env.finish().await;
}
