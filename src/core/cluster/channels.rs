//! Channels to one kind of listener of Roost nodes. Each address has one, which is kept.

use std::collections::HashMap;

use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint};

use crate::limits;
use crate::tls::Connector;

/// Maximum number of cached channels. At this number all are dropped, because some lead to former members.
const CHANNELS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Channels {
    connector: Connector,
    open: Mutex<HashMap<String, Channel>>,
}

impl Channels {
    pub fn new(connector: Connector) -> Self {
        Channels { connector, open: Mutex::default() }
    }

    /// The channel connects on first use, and again after every break.
    pub fn get(&self, address: &str) -> Result<Channel, tonic::transport::Error> {
        let mut channels = self.open.lock();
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
