//! Converts rows of workers to the form of the API.

use super::VersionGate;
use crate::cluster::loads::Loads;
use crate::pb::session::{self, LoadReport, Resources};
use crate::pb::store;

pub(super) fn worker(row: store::Worker) -> session::Worker {
    session::Worker {
        server_id: row.id,
        role: row.role,
        address: row.address,
        version: row.version,
        hostname: row.hostname,
        labels: row.labels,
        capacity: row.capacity.map(|has| Resources {
            cpu_millis: has.cpu_millis,
            memory_bytes: has.memory_bytes,
            disk_bytes: has.disk_bytes,
            network_bytes_per_s: has.network_bytes_per_s,
        }),
        lease_id: row.lease,
        draining: row.draining,
        frozen: row.frozen,
        registered_ms: row.registered_ms,
        revision: row.revision,
        load: None,
        load_age_ms: 0,
        unsupported: String::new(),
    }
}

/// Adds the worker's last report, its load as a share of its capacity, and the verdict on its version.
pub(super) fn listed_worker(row: store::Worker, loads: &Loads, versions: VersionGate) -> session::Worker {
    let (reported, load) = (loads.reported(row.id), loads.load(&row));
    session::Worker {
        load: reported.map(|reported| LoadReport { load, ..reported.load }),
        load_age_ms: reported.map_or(0, |reported| u64::try_from(reported.age.as_millis()).unwrap_or(u64::MAX)),
        unsupported: versions.complaint(&row).unwrap_or_default(),
        ..worker(row)
    }
}
