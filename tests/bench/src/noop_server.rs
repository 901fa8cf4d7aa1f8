//! An in-process gRPC server that responds immediately and stores nothing. A client's throughput against this server is
//! the upper bound set by the machine and by the client's own overhead.

use anyhow::{Context, Result, ensure};
use roost_state_machine::pb::etcd::api::kv_server::{Kv, KvServer};
use roost_state_machine::pb::etcd::api::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

const THREADS: usize = 2;

/// Listens on loopback, on separate threads, for the lifetime of this process. Returns the addresses.
pub fn serve(listeners: usize) -> Result<Vec<String>> {
    ensure!(listeners > 0, "a server needs a listener");
    let sockets = (0..listeners).map(|_| bind_loopback()).collect::<Result<Vec<_>>>()?;
    let addresses = sockets.iter().map(|socket| Ok(socket.local_addr()?.to_string())).collect::<Result<_>>()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?;
    for socket in sockets {
        let listener = {
            let _guard = runtime.enter();
            TcpListener::from_std(socket)?
        };
        runtime.spawn(async move {
            let (_reporter, health) = tonic_health::server::health_reporter();
            let server = Server::builder().tcp_nodelay(true).add_service(health).add_service(KvServer::new(NoopKv));
            if let Err(error) = server.serve_with_incoming(TcpListenerStream::new(listener)).await {
                eprintln!("the bare server ended: {error}");
            }
        });
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(addresses)
}

fn bind_loopback() -> Result<std::net::TcpListener> {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").context("a port for the bare server")?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// etcd's key-value service without any storage.
struct NoopKv;

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term: 1 })
}

#[tonic::async_trait]
impl Kv for NoopKv {
    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Ok(Response::new(RangeResponse { header: header(), ..Default::default() }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        Ok(Response::new(PutResponse { header: header(), ..Default::default() }))
    }

    async fn delete_range(&self, _: Request<DeleteRangeRequest>) -> Result<Response<DeleteRangeResponse>, Status> {
        Ok(Response::new(DeleteRangeResponse { header: header(), ..Default::default() }))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        Ok(Response::new(TxnResponse { header: header(), succeeded: true, ..Default::default() }))
    }

    async fn compact(&self, _: Request<CompactionRequest>) -> Result<Response<CompactionResponse>, Status> {
        Ok(Response::new(CompactionResponse { header: header() }))
    }
}
