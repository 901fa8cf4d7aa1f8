//! A streaming node may report what Roost has dropped or never knew. No answer to that may stop the node or its WAL.

use roost::pb::common::{self, MsgBase};
use roost::pb::data::{
    AllocSegmentRequest, DropVirtualChannelRequest, GetChannelRecoveryInfoRequest, GetSegmentInfoRequest,
    HandleCommitVchannelRequest, SaveBinlogPathsRequest,
};
use roost::pb::milvus::DescribeCollectionRequest;
use roost_sim::reactions::{FlusherCall, FlusherReaction};

use super::leader::{Leader, ask};
use super::life::{Life, NAME};
use crate::support::client::{Refusal, answered};

/// An id that Roost has not given out, or whose record garbage collection has removed.
const UNKNOWN: i64 = 7;

/// What a node's calls are about.
#[derive(Clone, Debug)]
struct Subject {
    owner: i64,
    collection_id: i64,
    vchannel: String,
    segment_id: i64,
}

impl Subject {
    async fn call(self, call: FlusherCall, leader: Leader) -> Result<Option<common::Status>, Refusal> {
        let Subject { owner, collection_id, vchannel, segment_id } = self;
        let base = Some(MsgBase { source_id: owner, ..MsgBase::default() });
        let mut client = leader.datacoord;
        Ok(match call {
            FlusherCall::GetChannelRecoveryInfo => {
                let request = GetChannelRecoveryInfoRequest { base, vchannel };
                answered(client.get_channel_recovery_info(request)).await?.status
            }
            FlusherCall::GetSegmentInfo => {
                let request = GetSegmentInfoRequest { base, segment_i_ds: vec![segment_id], include_un_healthy: true };
                answered(client.get_segment_info(request)).await?.status
            }
            FlusherCall::SaveBinlogPaths => {
                let request =
                    SaveBinlogPathsRequest { base, collection_id, segment_id, channel: vchannel, ..Default::default() };
                Some(answered(client.save_binlog_paths(request)).await?)
            }
            FlusherCall::AllocSegment => {
                let partition_id = UNKNOWN;
                let request =
                    AllocSegmentRequest { collection_id, partition_id, segment_id, vchannel, ..Default::default() };
                answered(client.alloc_segment(request)).await?.status
            }
            FlusherCall::HandleCommitVchannel => {
                let request = HandleCommitVchannelRequest { base, job_id: UNKNOWN, vchannel, commit_timestamp: 1 };
                Some(answered(client.handle_commit_vchannel(request)).await?)
            }
            FlusherCall::DropVirtualChannel => {
                let request = DropVirtualChannelRequest { base, channel_name: vchannel, ..Default::default() };
                answered(client.drop_virtual_channel(request)).await?.status
            }
        })
    }

    /// The second round finds the segment that the first has allocated, and the vchannel dropped.
    async fn assert_the_node_goes_on(&self, life: &mut Life) {
        for call in FlusherCall::ALL.repeat(2) {
            let attempt = async |leader| {
                let status = self.clone().call(call, leader).await?.unwrap_or_default();
                if status.retriable { Err(Refusal::Milvus(status)) } else { Ok(status) }
            };
            let status = life.leader.insist(&mut life.cluster, &format!("{call:?} of {self:?}"), attempt).await;
            let reaction = call.reaction_to(Some(&status));
            let goes_on = matches!(reaction, FlusherReaction::Proceed | FlusherReaction::Skip);
            assert!(goes_on, "{reaction:?} after {call:?} of {self:?}: {status:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_report_about_what_is_gone_stops_a_streaming_node() {
    let mut life = Life::begin_with(Vec::new(), super::operator::SESSION_S).await;
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let described = ask!(life, milvus.describe_collection(request));
    let (pchannel, vchannel) = (&described.physical_channel_names[0], &described.virtual_channel_names[0]);
    let owner = life.ctl(&format!("channel describe {pchannel}")).await["node"].as_i64().unwrap();
    let id = life.collection_id;
    let vchannels =
        [(UNKNOWN, format!("{pchannel}_{UNKNOWN}v0")), (id, format!("{pchannel}_{id}v9")), (id, vchannel.clone())];
    for (segment_id, (collection_id, vchannel)) in (UNKNOWN..).zip(vchannels) {
        Subject { owner, collection_id, vchannel, segment_id }.assert_the_node_goes_on(&mut life).await;
    }
    life.end().await;
}
