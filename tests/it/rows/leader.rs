//! Calls to the leader that are repeated until they succeed. On a busy machine an election can interrupt any call.

use std::time::{Duration, Instant};

use roost::client::data::data_client::DataClient;
use roost::pb::data::data_coord_client::DataCoordClient;
use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost::pb::query::query_coord_client::QueryCoordClient;
use roost::pb::rootcoord::root_coord_client::RootCoordClient;
use roost::pb::{common, data, index, milvus};
use tonic::transport::Channel;

use super::RECOVERY;
use crate::support::Cluster;
use crate::support::client::{Refusal, accepted, channel};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Clients of the node that led when it was last looked for.
#[derive(Clone)]
pub struct Leader {
    pub milvus: MilvusServiceClient<Channel>,
    pub rootcoord: RootCoordClient<Channel>,
    pub querycoord: QueryCoordClient<Channel>,
    pub datacoord: DataCoordClient<Channel>,
    pub operator: DataClient<Channel>,
}

impl Leader {
    pub async fn of(cluster: &mut Cluster) -> Self {
        let id = cluster.leader().await;
        let (client, internal) = (channel(&cluster.at(id).client), channel(&cluster.at(id).internal));
        Leader {
            milvus: MilvusServiceClient::new(client),
            rootcoord: RootCoordClient::new(internal.clone()),
            querycoord: QueryCoordClient::new(internal.clone()),
            datacoord: DataCoordClient::new(internal.clone()),
            operator: DataClient::new(internal),
        }
    }

    /// Repeats calls until they succeed, and looks for the leader after each failure.
    pub async fn insist<T>(
        &mut self,
        cluster: &mut Cluster,
        what: &str,
        calls: impl AsyncFn(Leader) -> Result<T, Refusal>,
    ) -> T {
        let began = Instant::now();
        loop {
            match calls(self.clone()).await {
                Ok(answer) => return answer,
                Err(refusal) => assert!(began.elapsed() < RECOVERY, "{what}: {refusal:?}"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            *self = Leader::of(cluster).await;
        }
    }
}

/// `ask!(life, client.method(request))` returns the first successful answer. The call must be safe to repeat.
macro_rules! ask {
    // The operators' API reports errors by gRPC alone.
    ($life:expr, operator.$method:ident($request:expr)) => {
        ask!($life, operator.$method($request), Ok)
    };
    ($life:expr, $client:ident.$method:ident($request:expr)) => {
        ask!($life, $client.$method($request), $crate::rows::leader::Answer::successful)
    };
    ($life:expr, $client:ident.$method:ident($request:expr), $check:path) => {{
        let request = &$request;
        let call = async |mut leader: $crate::rows::leader::Leader| {
            let answer = $crate::support::client::answered(leader.$client.$method(Clone::clone(request))).await?;
            $check(answer)
        };
        $life.leader.insist(&mut $life.cluster, stringify!($method), call).await
    }};
}
pub(super) use ask;

/// A reply with a status of Milvus.
pub trait Answer: Sized {
    fn successful(self) -> Result<Self, Refusal>;
}

impl Answer for common::Status {
    fn successful(self) -> Result<Self, Refusal> {
        accepted(Some(self.clone())).map(|()| self)
    }
}

macro_rules! answers {
    ($($reply:ty),*) => {
        $(impl Answer for $reply {
            fn successful(self) -> Result<Self, Refusal> {
                accepted(self.status.clone()).map(|()| self)
            }
        })*
    };
}
answers!(data::GcConfirmResponse, data::GetRecoveryInfoResponseV2, data::GetSegmentInfoResponse);
answers!(milvus::GetCompactionStateResponse, milvus::GetLoadStateResponse, milvus::ManualCompactionResponse);
answers!(milvus::FlushAllResponse, milvus::GetFlushAllStateResponse, milvus::GetPersistentSegmentInfoResponse);
answers!(index::GetIndexInfoResponse, milvus::DescribeCollectionResponse, milvus::ShowPartitionsResponse);
answers!(milvus::AlterCollectionSchemaResponse, milvus::DescribeIndexResponse, milvus::TruncateCollectionResponse);
