//! The gauges of the oracle in `/metrics`. They are read on each scrape, so the hot path counts nothing.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;

use super::Oracle;

/// The gauges of this node's oracle.
pub struct OracleGauges(pub Arc<Oracle>);

impl fmt::Debug for OracleGauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OracleGauges")
    }
}

impl Collector for OracleGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let bound_ms = self.0.bound_ms();
        let gauges = [
            ("tso_serving", "1 if this node serves timestamps, else 0", u64::from(bound_ms.is_some())),
            ("tso_bound_ms", "Timestamps are served below this time; 0 if there are none", bound_ms.unwrap_or(0)),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        let seconds = ConstGauge::new(Duration::from_millis(bound_ms.unwrap_or(0)).as_secs_f64());
        let help = "Timestamps are served below this Unix time; 0 if there are none";
        seconds.encode(encoder.encode_descriptor("tso_bound_seconds", help, None, seconds.metric_type())?)
    }
}
