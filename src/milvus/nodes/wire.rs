//! Converts stored worker rows to the messages of the session API.

use roost_cluster::loads::WorkerLoads;
use roost_state_machine::pb::session::{self, LoadReport, Resources};
use roost_state_machine::pb::store;

use super::VersionGate;

pub(super) fn to_proto(row: store::Worker) -> session::Worker {
    session::Worker {
        server_id: row.id,
        role: row.role,
        address: row.address,
        version: row.version,
        hostname: row.hostname,
        labels: row.labels,
        capacity: row.capacity.map(|total| Resources {
            cpu_millis: total.cpu_millis,
            memory_bytes: total.memory_bytes,
            disk_bytes: total.disk_bytes,
            network_bytes_per_s: total.network_bytes_per_s,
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

/// Converts a worker for a listing, adding its last load report and any warning about its version.
pub(super) fn to_list_entry(row: store::Worker, loads: &WorkerLoads, versions: VersionGate) -> session::Worker {
    let report = loads.last_report(row.id);
    let load = loads.load(&row);
    session::Worker {
        load: report.map(|report| LoadReport { load, ..report.load }),
        load_age_ms: report.map_or(0, |report| u64::try_from(report.age.as_millis()).unwrap_or(u64::MAX)),
        unsupported: versions.warning(&row).unwrap_or_default(),
        ..to_proto(row)
    }
}
