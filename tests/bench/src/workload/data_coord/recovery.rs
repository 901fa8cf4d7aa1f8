//! Requests a recovery view (GetRecoveryInfoV2) and decodes every `SegmentInfo` in full, as Milvus nodes do.

use anyhow::Result;
use roost_proto::codec::SliceCodec;
use roost_state_machine::pb::common::Status;
use roost_state_machine::pb::data::{GetRecoveryInfoRequestV2, SegmentInfo, VchannelInfo};
use tonic::Request;
use tonic::client::Grpc;
use tonic::transport::Channel;

const METHOD: &str = "/milvus.proto.data.DataCoord/GetRecoveryInfoV2";

#[derive(prost::Message)]
pub struct RecoveryView {
    #[prost(message, optional, tag = "1")]
    pub status: Option<Status>,
    #[prost(message, repeated, tag = "2")]
    pub channels: Vec<VchannelInfo>,
    #[prost(message, repeated, tag = "3")]
    pub segments: Vec<SegmentInfo>,
}

pub async fn fetch_view(channel: Channel, collection_id: i64) -> Result<RecoveryView> {
    let mut client = Grpc::new(channel);
    client.ready().await?;
    let request = Request::new(GetRecoveryInfoRequestV2 { collection_id, ..Default::default() });
    Ok(client.unary(request, METHOD.parse()?, SliceCodec::default()).await?.into_inner())
}
