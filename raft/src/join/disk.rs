//! What a node stores about its joining. It is in the database, so that it cannot outlive the log and the votes.

use std::io;
use std::path::Path;

use super::{Founders, Seat};
use crate::codec;
use crate::error::StartError;
use crate::kv::{Batch, Read, Space};
use crate::random;
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, FORMAT, Marker, Refused};
use crate::storage::rocks::{RocksBudget, RocksEngine};
use crate::types::NodeId;

/// The incarnation and the promise. The row exists until the node can serve for the first time.
const TICKET: &[u8] = b"join/ticket";
const FOUNDERS: &[u8] = b"join/founders";

type Ticket = (u64, Option<ClusterId>);

/// The disk of a node whose host has not started.
pub struct Disk {
    engine: RocksEngine,
    node: Option<NodeId>,
}

impl Disk {
    /// Blocks while the database is opened.
    pub fn open(data_dir: &Path, budget: RocksBudget) -> Result<Disk, StartError> {
        let engine = RocksEngine::open(&data_dir.join("db"), budget)?;
        let marker = Marker::read(&engine)?;
        if marker.is_none() && data_dir.join("synced.mark").exists() {
            return Err(Refused::Condemned("its database is gone, but synced.mark is left".to_owned()).into());
        }
        let node = marker.filter(|marker| marker.cluster_id.is_some()).map(|marker| marker.node_id);
        Ok(Disk { engine, node })
    }

    /// Returns the id under which this disk belongs to a cluster.
    pub fn node_id(&self) -> Option<NodeId> {
        self.node
    }

    /// Draws the incarnation at the first call.
    pub(super) fn ticket(&self) -> io::Result<Ticket> {
        if let Some(bytes) = self.engine.get(Space::META, TICKET)? {
            return codec::decode(&bytes);
        }
        let ticket = (random::number(), None);
        self.store_ticket(ticket).map(|()| ticket)
    }

    pub(super) fn store_ticket(&self, ticket: Ticket) -> io::Result<()> {
        self.store(TICKET, codec::encode(&ticket)?)
    }

    pub(super) fn store_seat(&self, seat: &Seat, incarnation: u64) -> io::Result<()> {
        self.store(FOUNDERS, codec::encode(&seat.founders)?)?;
        Marker { format: FORMAT, node_id: seat.node, incarnation, cluster_id: Some(seat.cluster) }.store(&self.engine)
    }

    fn store(&self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Space::META, key, value);
        self.engine.write(batch)?;
        self.engine.sync()
    }
}

/// Returns no founders unless this node is one.
pub(crate) fn founders(read: &dyn Read) -> io::Result<Founders> {
    read.get(Space::META, FOUNDERS)?.map_or_else(|| Ok(Founders::default()), |bytes| codec::decode(&bytes))
}

pub(crate) fn has_ticket(read: &dyn Read) -> io::Result<bool> {
    Ok(read.get(Space::META, TICKET)?.is_some())
}

pub(crate) fn delete_ticket(engine: &dyn Engine) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.delete(Space::META, TICKET);
    engine.write(batch)?;
    engine.sync()
}
