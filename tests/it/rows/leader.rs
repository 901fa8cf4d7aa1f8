//! Calls to the leader that are retried until they succeed. On a busy machine an election can interrupt any call.

use std::time::{Duration, Instant};

use roost::client::data::data_client::DataClient;
use roost::pb::data::data_coord_client::DataCoordClient;
use roost::pb::milvus::milvus_service_client::MilvusServiceClient;
use roost::pb::query::query_coord_client::QueryCoordClient;
use roost::pb::rootcoord::root_coord_client::RootCoordClient;
use roost::pb::{common, data, index, milvus};
use tonic::transport::Channel;

use super::TIMEOUT;
use crate::support::Cluster;
use crate::support::client::{ClientError, channel, check_status};

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// gRPC clients connected to the last known leader.
#[derive(Clone)]
pub struct Leader {
    pub milvus: MilvusServiceClient<Channel>,
    pub rootcoord: RootCoordClient<Channel>,
    pub querycoord: QueryCoordClient<Channel>,
    pub datacoord: DataCoordClient<Channel>,
    pub operator: DataClient<Channel>,
}

impl Leader {
    pub async fn connect(cluster: &mut Cluster) -> Self {
        let id = cluster.leader().await;
        let client = channel(&cluster.addrs(id).client);
        let internal = channel(&cluster.addrs(id).internal);
        Leader {
            milvus: MilvusServiceClient::new(client),
            rootcoord: RootCoordClient::new(internal.clone()),
            querycoord: QueryCoordClient::new(internal.clone()),
            datacoord: DataCoordClient::new(internal.clone()),
            operator: DataClient::new(internal),
        }
    }

    /// Retries `calls` until it succeeds, and rediscovers the leader after each failure.
    pub async fn retry<T>(
        &mut self,
        cluster: &mut Cluster,
        what: &str,
        calls: impl AsyncFn(Leader) -> Result<T, ClientError>,
    ) -> T {
        let started = Instant::now();
        loop {
            match calls(self.clone()).await {
                Ok(response) => return response,
                Err(error) => assert!(started.elapsed() < TIMEOUT, "{what}: {error:?}"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
            *self = Leader::connect(cluster).await;
        }
    }
}

/// `call!(env, client.method(request))` returns the first successful response. The call must be safe to retry.
macro_rules! call {
    // The operator API reports errors only through the gRPC status.
    ($env:expr, operator.$method:ident($request:expr)) => {
        call!($env, operator.$method($request), Ok)
    };
    ($env:expr, $client:ident.$method:ident($request:expr)) => {
        call!($env, $client.$method($request), $crate::rows::leader::HasStatus::into_result)
    };
    ($env:expr, $client:ident.$method:ident($request:expr), $check:path) => {{
        let request = &$request;
        let call = async |mut leader: $crate::rows::leader::Leader| {
            let response = $crate::support::client::with_timeout(leader.$client.$method(Clone::clone(request))).await?;
            $check(response)
        };
        $env.leader.retry(&mut $env.cluster, stringify!($method), call).await
    }};
}
pub(super) use call;

/// A response that carries a Milvus status.
pub trait HasStatus: Sized {
    fn into_result(self) -> Result<Self, ClientError>;
}

impl HasStatus for common::Status {
    fn into_result(self) -> Result<Self, ClientError> {
        check_status(Some(self.clone())).map(|()| self)
    }
}

macro_rules! responses {
    ($($reply:ty),*) => {
        $(impl HasStatus for $reply {
            fn into_result(self) -> Result<Self, ClientError> {
                check_status(self.status.clone()).map(|()| self)
            }
        })*
    };
}
responses!(data::GcConfirmResponse, data::GetRecoveryInfoResponseV2, data::GetSegmentInfoResponse);
responses!(milvus::GetCompactionStateResponse, milvus::GetLoadStateResponse, milvus::ManualCompactionResponse);
responses!(milvus::FlushAllResponse, milvus::GetFlushAllStateResponse, milvus::GetPersistentSegmentInfoResponse);
responses!(index::GetIndexInfoResponse, milvus::DescribeCollectionResponse, milvus::ShowPartitionsResponse);
responses!(milvus::AlterCollectionSchemaResponse, milvus::DescribeIndexResponse, milvus::TruncateCollectionResponse);
