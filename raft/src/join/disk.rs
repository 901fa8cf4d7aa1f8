//! A node's persistent join state. It is kept in the database, so that it cannot outlive the Raft log and the vote.

use std::io;
use std::path::Path;

use super::{Founders, MemberIdentity};
use crate::codec;
use crate::error::HostStartError;
use crate::kv::{Batch, Read, Space};
use crate::random;
use crate::storage::engine::Engine;
use crate::storage::marker::{ClusterId, DiskError, DiskMarker, FIRST_FORMAT};
use crate::storage::rocks::{RocksBudget, RocksEngine};
use crate::types::NodeId;

/// The join ticket holds the disk's random id (incarnation) and the cluster that the node has promised to form, if any.
/// It exists until the node is first ready to serve.
const TICKET_KEY: &[u8] = b"join/ticket";
const FOUNDERS_KEY: &[u8] = b"join/founders";

type JoinTicket = (u64, Option<ClusterId>);

/// The disk of a node whose host has not started.
pub struct JoinDisk {
    engine: RocksEngine,
    node: Option<NodeId>,
}

impl JoinDisk {
    /// Blocks while the database is opened.
    pub fn open(data_dir: &Path, budget: RocksBudget) -> Result<JoinDisk, HostStartError> {
        let engine = RocksEngine::open(&data_dir.join("db"), budget)?;
        let marker = DiskMarker::read(&engine)?;
        if marker.is_none() && data_dir.join("synced.mark").try_exists()? {
            return Err(DiskError::Unusable("its database is gone, but synced.mark is left".to_owned()).into());
        }
        let node = marker.filter(|marker| marker.cluster_id.is_some()).map(|marker| marker.node_id);
        Ok(JoinDisk { engine, node })
    }

    /// Returns the id under which this disk belongs to a cluster.
    pub fn node_id(&self) -> Option<NodeId> {
        self.node
    }

    /// Returns the join ticket. The first call creates it with a random incarnation.
    pub(super) fn ticket(&self) -> io::Result<JoinTicket> {
        if let Some(bytes) = self.engine.get(Space::META, TICKET_KEY)? {
            return codec::decode(&bytes);
        }
        let ticket = (random::next_u64(), None);
        self.store_ticket(ticket).map(|()| ticket)
    }

    pub(super) fn store_ticket(&self, ticket: JoinTicket) -> io::Result<()> {
        self.store(TICKET_KEY, codec::encode(&ticket)?)
    }

    pub(super) fn store_identity(&self, identity: &MemberIdentity, incarnation: u64) -> io::Result<()> {
        self.store(FOUNDERS_KEY, codec::encode(&identity.founders)?)?;
        DiskMarker { format: FIRST_FORMAT, node_id: identity.node, incarnation, cluster_id: Some(identity.cluster) }
            .store(&self.engine)
    }

    fn store(&self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.put(Space::META, key, value);
        self.engine.write(batch)?;
        self.engine.sync()
    }
}

/// Returns the cluster's initial voters, or an empty list if this node is not one of them.
pub(crate) fn founders(read: &dyn Read) -> io::Result<Founders> {
    read.get(Space::META, FOUNDERS_KEY)?.map_or_else(|| Ok(Founders::default()), |bytes| codec::decode(&bytes))
}

pub(crate) fn has_ticket(read: &dyn Read) -> io::Result<bool> {
    Ok(read.get(Space::META, TICKET_KEY)?.is_some())
}

pub(crate) fn delete_ticket(engine: &dyn Engine) -> io::Result<()> {
    let mut batch = Batch::default();
    batch.delete(Space::META, TICKET_KEY);
    engine.write(batch)?;
    engine.sync()
}
