//! Metrics that are computed on each scrape, so they cost nothing between scrapes and never go stale.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

pub type Labels = Vec<(&'static str, String)>;

/// One metric with its samples. It is left out of the scrape if it has none.
#[derive(Clone, Debug)]
pub struct Series {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, f64)>,
}

impl Series {
    pub fn gauge(name: &'static str, help: &'static str, value: f64) -> Self {
        Self::gauges(name, help, [(Labels::new(), value)])
    }

    pub fn gauges(name: &'static str, help: &'static str, samples: impl IntoIterator<Item = (Labels, f64)>) -> Self {
        Series { name, help, kind: MetricType::Gauge, samples: samples.into_iter().collect() }
    }

    /// Returns gauges that differ in one label.
    pub fn by_label<K: ToString>(
        name: &'static str,
        help: &'static str,
        label: &'static str,
        samples: impl IntoIterator<Item = (K, f64)>,
    ) -> Self {
        Self::gauges(name, help, samples.into_iter().map(|(key, value)| (vec![(label, key.to_string())], value)))
    }

    /// Turns the metric into a counter, whose name gets the suffix `_total`.
    pub fn counter(self) -> Self {
        Series { kind: MetricType::Counter, ..self }
    }

    /// Makes the metric untyped, for Milvus' metric names that end in `_count`, which no type allows.
    pub fn untyped(self) -> Self {
        Series { kind: MetricType::Unknown, ..self }
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        match self.samples.as_slice() {
            [] => Ok(()),
            [(labels, value)] if labels.is_empty() => {
                self.encode_value(*value, encoder.encode_descriptor(self.name, self.help, None, self.kind)?)
            }
            samples => {
                let mut family = encoder.encode_descriptor(self.name, self.help, None, self.kind)?;
                samples.iter().try_for_each(|(labels, value)| self.encode_value(*value, family.encode_family(labels)?))
            }
        }
    }

    /// Whole numbers are printed without a fraction, like those of other metrics.
    fn encode_value(&self, value: f64, encoder: MetricEncoder<'_>) -> fmt::Result {
        match self.kind {
            MetricType::Counter if value.fract() == 0.0 => ConstCounter::new(value as u64).encode(encoder),
            MetricType::Counter => ConstCounter::new(value).encode(encoder),
            _ if value.fract() == 0.0 => ConstGauge::new(value as i64).encode(encoder),
            _ => ConstGauge::new(value).encode(encoder),
        }
    }
}

/// Adds the metrics that `read` returns to every scrape. `read` must be fast.
pub fn on_scrape(registry: &mut Registry, read: impl Fn() -> Vec<Series> + Send + Sync + 'static) {
    registry.register_collector(Box::new(OnScrape(read)));
}

struct OnScrape<F>(F);

impl<F> fmt::Debug for OnScrape<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OnScrape")
    }
}

impl<F: Fn() -> Vec<Series> + Send + Sync + 'static> Collector for OnScrape<F> {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        (self.0)().iter().try_for_each(|series| series.encode(&mut encoder))
    }
}

/// Counts requests under Milvus' label `status`. Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct RequestCounts {
    total: Counter,
    success: Counter,
    fail: Counter,
}

impl RequestCounts {
    pub fn register(&self, registry: &mut Registry, name: &'static str, help: &'static str) {
        let RequestCounts { total, success, fail } = self.clone();
        on_scrape(registry, move || {
            let all = [("total", &total), ("success", &success), ("fail", &fail)];
            vec![
                Series::by_label(name, help, "status", all.map(|(status, count)| (status, count.get() as f64)))
                    .untyped(),
            ]
        });
    }

    pub async fn count<T, E>(&self, request: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        self.total.inc();
        request.await.inspect(|_| _ = self.success.inc()).inspect_err(|_| _ = self.fail.inc())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_keep_their_names_and_an_empty_metric_is_left_out() {
        let mut registry = Registry::default();
        on_scrape(&mut registry, || {
            vec![
                Series::gauge("a", "A", 2.0),
                Series::gauge("b_seconds", "B", 0.5).counter(),
                Series::by_label("c_count", "C", "name", [("x\"y", 1.0)]).untyped(),
                Series::gauges("d", "D", []),
            ]
        });
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(samples, ["a 2", "b_seconds_total 0.5", r#"c_count{name="x\"y"} 1"#]);
        assert!(!text.contains("# TYPE d"), "{text}");
    }
}
