//! The alarms about broken invariants, as operators see them.

use std::sync::Arc;
use std::{fmt, io};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use roost_raft::kv::Read;

use crate::cluster::replica::Replica;
use crate::pb::admin::Alarm;
use crate::pb::store::BrokenInvariant;
use crate::state::invariant;

/// Returns the raised alarms.
pub(super) fn alarms(read: &dyn Read) -> io::Result<Vec<Alarm>> {
    Ok(invariant::alarms(read)?.into_iter().map(alarm).collect())
}

fn alarm((command, row): (String, BrokenInvariant)) -> Alarm {
    let mut message = format!("{command} in log entry {} was rolled back: {}", row.first_index, row.invariant);
    if row.count > 1 {
        message.push_str(&format!(" ({} times, last in entry {})", row.count, row.last_index));
    }
    Alarm { kind: invariant::ALARM.to_owned(), node_id: 0, message, command }
}

/// The metric of these alarms.
pub struct InvariantGauge(pub Arc<dyn Replica>);

impl fmt::Debug for InvariantGauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InvariantGauge")
    }
}

impl Collector for InvariantGauge {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Ok(raised) = self.0.view().and_then(|view| invariant::alarms(view.as_ref())) else { return Ok(()) };
        let count = raised.iter().map(|(_, row)| row.count).fold(0, u64::saturating_add);
        let gauge = ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX));
        let help = "Commands that were rolled back because of a broken invariant, until their alarm is disarmed";
        gauge.encode(encoder.encode_descriptor("broken_invariants", help, None, gauge.metric_type())?)
    }
}
