//! The configuration of a node, for the commands that work offline. It is read as `roostd` reads it.

use std::path::PathBuf;

use super::exit::Failure;
use super::output::warn;
use roost_core::config::{Args, Config, ConfigError, Overrides, Sources};

/// The options that make others needless, for `required_unless_present_any`.
pub const OPTIONS: [&str; 2] = ["config", "milvus_config"];

#[derive(clap::Args, Debug)]
pub struct ConfigFiles {
    /// The node's configuration file. With the ROOST_* variables, it gives what the other options do not
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Milvus' configuration, if the node is started with this option (milvus.config_dir)
    #[arg(long, value_name = "DIR")]
    milvus_config: Option<PathBuf>,
}

impl ConfigFiles {
    pub fn are_given(&self) -> bool {
        self.config.is_some() || self.milvus_config.is_some()
    }

    /// Reads the files and the variables of this process, and prints the warnings. The arguments override both.
    pub fn load(&self, node_id: Option<u64>, data_dir: Option<PathBuf>) -> Result<Config, Failure> {
        let config = self.config.clone();
        let args = Args { config, milvus_config: self.milvus_config.clone(), node_id, data_dir, ..Args::default() };
        let invalid = |error: ConfigError| Failure::Usage(error.to_string());
        let resolved = Sources::of_process(&args).map_err(invalid)?.resolve(&Overrides::default()).map_err(invalid)?;
        resolved.warnings.iter().for_each(|warning| warn(&warning.to_string()));
        Ok(resolved.config)
    }
}
