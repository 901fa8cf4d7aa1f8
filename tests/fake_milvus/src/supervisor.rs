//! Runs the process of a simulated node, and starts it again after it has exited, as systemd or Kubernetes would.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::sleep;

use super::node::Node;
use crate::limits;

const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Never returns. Each process listens at the address of `listener`.
pub async fn supervise(node: Arc<Node>, listener: TcpListener) {
    let mut listener = Some(listener);
    loop {
        let state = node.wait_for_power(|state| state.on || state.awaits_restart()).await;
        if !state.on {
            sleep(RESTART_DELAY).await;
            node.change_power(|state| state.on |= state.awaits_restart());
            continue;
        }
        let generation = state.generation;
        tokio::select! {
            biased;
            _ = node.wait_for_power(|state| state.generation != generation) => {}
            () = listen(&node, listener.take()) => {}
            () = node.registrar.hold_session(&node) => {}
            () = kill_if_slow_to_stop(&node) => {}
        }
        node.end_process(generation);
        // The process may have registered just as it was switched off.
        node.end_incarnation();
    }
}

async fn kill_if_slow_to_stop(node: &Node) {
    node.stop_requested().await;
    if node.server_id().is_some() {
        sleep(limits::STOP_TIMEOUT).await;
    }
}

/// Serves the node's port whenever it is not closed. Never returns.
async fn listen(node: &Arc<Node>, mut listener: Option<TcpListener>) {
    loop {
        let bound = match listener.take() {
            Some(listener) => Ok(listener),
            None => {
                node.wait_for_power(|state| !state.port_closed).await;
                TcpListener::bind(node.address()).await
            }
        };
        let serve = async { node.clone().serve(bound?).await.map_err(std::io::Error::other) };
        tokio::select! {
            result = serve => {
                tracing::warn!(node = node.number(), address = %node.address(), ?result, "cannot listen");
                sleep(limits::RETRY_MAX).await;
            }
            _ = node.wait_for_power(|state| state.port_closed) => {}
        }
    }
}
