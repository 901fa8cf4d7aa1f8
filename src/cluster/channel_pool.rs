//! A pool of gRPC channels to one kind of Roost listener, with one channel per address.

use std::collections::HashMap;

use parking_lot::Mutex;
use roost_platform::tls::Connector;
use roost_state_machine::limits;
use tonic::transport::{Channel, Endpoint};

/// Maximum number of cached channels. A full pool is cleared, because some of its channels lead to former members.
const CHANNELS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct ChannelPool {
    connector: Connector,
    channels: Mutex<HashMap<String, Channel>>,
}

impl ChannelPool {
    pub fn new(connector: Connector) -> Self {
        ChannelPool { connector, channels: Mutex::default() }
    }

    /// Returns the channel for `address`. It connects on first use, and reconnects after every failure.
    pub fn get(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        if channels.len() >= CHANNELS_MAX {
            channels.clear();
        }
        let channel = Endpoint::from_shared(format!("http://{address}"))?
            .http2_keep_alive_interval(limits::PEER_KEEPALIVE_INTERVAL)
            .keep_alive_timeout(limits::PEER_KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(false)
            .http2_adaptive_window(true)
            .connect_with_connector_lazy(self.connector.peer_service());
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}
