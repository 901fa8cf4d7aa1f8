use std::time::Duration;

use roost::client::{Coordinators, Error, Registration, Timestamps, WorkerSession};
use roost::pb::session::Role;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Joins a cluster as a data node at `address`, takes a timestamp, and leaves. Returns server id and timestamp.
/// `endpoints` are the internal listeners of Roost's nodes, such as `roost-1:22125`.
pub async fn visit(endpoints: Vec<String>, secret: Option<&str>, address: String) -> Result<(i64, u64), Error> {
    let coordinators = Coordinators::new(endpoints.clone(), secret);
    let registration = Registration { role: Role::DataNode, address, ..Registration::default() };
    // A background task keeps the session alive, even across leader changes.
    let session = WorkerSession::start(&coordinators, registration);
    let membership = session.live(TIMEOUT).await?;

    let timestamps = Timestamps::new(endpoints, secret);
    let timestamp = timestamps.allocate(1, TIMEOUT).await?;

    session.leave(TIMEOUT).await?;
    Ok((membership.server_id, timestamp))
}
