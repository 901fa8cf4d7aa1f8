//! The gRPC services of each role of a simulated node.

use std::sync::Arc;

use roost_state_machine::pb::data::data_node_server::DataNodeServer;
use roost_state_machine::pb::index::index_node_server::IndexNodeServer;
use roost_state_machine::pb::query::query_node_server::QueryNodeServer;
use roost_state_machine::pb::session::Role;
use roost_state_machine::pb::streaming::streaming_node_handler_service_server::StreamingNodeHandlerServiceServer;
use roost_state_machine::pb::streaming::streaming_node_manager_service_server::StreamingNodeManagerServiceServer;
use roost_state_machine::pb::streaming::streaming_node_state_service_server::StreamingNodeStateServiceServer;
use tonic::transport::Server;
use tonic::transport::server::Router;

use super::component::NodeService;
use super::handler::HandlerService;
use super::manager::ManagerService;
use super::node::Node;
use super::proxy;

/// The maximum size of a Produce or Consume request.
const MESSAGE_BYTES_MAX: usize = 4 << 20;

pub fn router(node: &Arc<Node>) -> Router {
    let component = NodeService::new(node.clone());
    let mut server = Server::builder();
    match node.role() {
        Role::DataNode => {
            server.add_service(IndexNodeServer::new(component.clone())).add_service(DataNodeServer::new(component))
        }
        Role::StreamingNode => {
            let handler = StreamingNodeHandlerServiceServer::new(HandlerService::new(node.clone()));
            server
                .add_service(StreamingNodeManagerServiceServer::new(ManagerService::new(node.clone())))
                .add_service(StreamingNodeStateServiceServer::new(component.clone()))
                .add_service(handler.max_decoding_message_size(MESSAGE_BYTES_MAX))
                // A streaming node has an embedded query node.
                .add_service(QueryNodeServer::new(component))
        }
        // Proxies also receive requests for Milvus' REST API.
        Role::Proxy => server.accept_http1(true).add_routes(proxy::routes(node)),
        _ => server.add_service(QueryNodeServer::new(component)),
    }
}
