//! Per-node metrics: readiness, build information and a configuration hash.

use roost_config::Config;
use roost_milvus::inspect::readiness::NodeHealth;
use roost_milvus::{MILVUS_VERSION, VERSION};
use roost_platform::process::series::Series;

pub(super) fn series(health: &NodeHealth, config: &Config) -> Vec<Series> {
    let commit = crate::BUILD.rsplit(' ').next().unwrap_or_default().trim_end_matches(')');
    let build = [("version", VERSION), ("commit", commit), ("milvus_version", MILVUS_VERSION)];
    let build = build.map(|(label, value)| (label, value.to_owned())).to_vec();
    let help = "1, with a hash of the settings that should be equal on all nodes";
    vec![
        Series::gauge("ready", "1 while /readyz answers 200", health.not_ready_reasons().is_empty().into()),
        Series::gauges("build_info", "1, with the versions of this program", [(build, 1.0)]),
        Series::by_label("config_info", help, "hash", [(config.shared_hash(), 1.0)]),
    ]
}
