//! A streaming node may report objects that Roost has dropped or never knew. No response may stop the node or its WAL.

use roost::pb::common::{self, MsgBase};
use roost::pb::data::{
    AllocSegmentRequest, DropVirtualChannelRequest, GetChannelRecoveryInfoRequest, GetSegmentInfoRequest,
    HandleCommitVchannelRequest, SaveBinlogPathsRequest,
};
use roost::pb::milvus::DescribeCollectionRequest;
use roost_sim::reactions::{FlusherCall, FlusherReaction};

use super::leader::{Leader, call};
use super::life::{NAME, TestEnv};
use crate::support::client::{ClientError, with_timeout};

/// An id that Roost never allocated, or whose record has been garbage collected.
const UNKNOWN_ID: i64 = 7;

/// The objects that a streaming node's calls refer to.
#[derive(Clone, Debug)]
struct CallTarget {
    owner: i64,
    collection_id: i64,
    vchannel: String,
    segment_id: i64,
}

impl CallTarget {
    async fn call(self, call: FlusherCall, leader: Leader) -> Result<Option<common::Status>, ClientError> {
        let CallTarget { owner, collection_id, vchannel, segment_id } = self;
        let base = Some(MsgBase { source_id: owner, ..MsgBase::default() });
        let mut client = leader.datacoord;
        Ok(match call {
            FlusherCall::GetChannelRecoveryInfo => {
                let request = GetChannelRecoveryInfoRequest { base, vchannel };
                with_timeout(client.get_channel_recovery_info(request)).await?.status
            }
            FlusherCall::GetSegmentInfo => {
                let request = GetSegmentInfoRequest { base, segment_i_ds: vec![segment_id], include_un_healthy: true };
                with_timeout(client.get_segment_info(request)).await?.status
            }
            FlusherCall::SaveBinlogPaths => {
                let request =
                    SaveBinlogPathsRequest { base, collection_id, segment_id, channel: vchannel, ..Default::default() };
                Some(with_timeout(client.save_binlog_paths(request)).await?)
            }
            FlusherCall::AllocSegment => {
                let partition_id = UNKNOWN_ID;
                let request =
                    AllocSegmentRequest { collection_id, partition_id, segment_id, vchannel, ..Default::default() };
                with_timeout(client.alloc_segment(request)).await?.status
            }
            FlusherCall::HandleCommitVchannel => {
                let request = HandleCommitVchannelRequest { base, job_id: UNKNOWN_ID, vchannel, commit_timestamp: 1 };
                Some(with_timeout(client.handle_commit_vchannel(request)).await?)
            }
            FlusherCall::DropVirtualChannel => {
                let request = DropVirtualChannelRequest { base, channel_name: vchannel, ..Default::default() };
                with_timeout(client.drop_virtual_channel(request)).await?.status
            }
        })
    }

    /// Makes the calls twice. In the second round, the segment is already allocated and the vchannel is dropped.
    async fn assert_node_continues(&self, env: &mut TestEnv) {
        for call in FlusherCall::ALL.repeat(2) {
            let attempt = async |leader| {
                let status = self.clone().call(call, leader).await?.unwrap_or_default();
                if status.retriable { Err(ClientError::Milvus(status)) } else { Ok(status) }
            };
            let status = env.leader.retry(&mut env.cluster, &format!("{call:?} of {self:?}"), attempt).await;
            let reaction = call.reaction_to(Some(&status));
            let continues = matches!(reaction, FlusherReaction::Proceed | FlusherReaction::Skip);
            assert!(continues, "{reaction:?} after {call:?} of {self:?}: {status:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_report_about_what_is_gone_stops_a_streaming_node() {
    let mut env = TestEnv::start_with(Vec::new(), super::operator::SESSION_S).await;
    let request = DescribeCollectionRequest { collection_name: NAME.into(), ..Default::default() };
    let described = call!(env, milvus.describe_collection(request));
    let pchannel = &described.physical_channel_names[0];
    let vchannel = &described.virtual_channel_names[0];
    let owner = env.ctl(&format!("channel describe {pchannel}")).await["node"].as_i64().unwrap();
    let id = env.collection_id;
    let vchannels = [
        (UNKNOWN_ID, format!("{pchannel}_{UNKNOWN_ID}v0")),
        (id, format!("{pchannel}_{id}v9")),
        (id, vchannel.clone()),
    ];
    for (segment_id, (collection_id, vchannel)) in (UNKNOWN_ID..).zip(vchannels) {
        CallTarget { owner, collection_id, vchannel, segment_id }.assert_node_continues(&mut env).await;
    }
    env.finish().await;
}
