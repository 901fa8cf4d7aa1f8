//! Loads a node's configuration the same way as `roostd`, for the commands that work offline.

use std::path::PathBuf;

use roost_config::{Config, ConfigError, ConfigOverrides, ConfigSources, RoostdArgs};

use super::exit::CtlError;
use super::output::warn;

/// The options that supply a configuration, and so make other options optional (`required_unless_present_any`).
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
    pub fn is_set(&self) -> bool {
        self.config.is_some() || self.milvus_config.is_some()
    }

    /// Reads the files and the environment, and prints any warnings. `node_id` and `data_dir` override both sources.
    pub fn load(&self, node_id: Option<u64>, data_dir: Option<PathBuf>) -> Result<Config, CtlError> {
        let config = self.config.clone();
        let args = RoostdArgs {
            config,
            milvus_config: self.milvus_config.clone(),
            node_id,
            data_dir,
            ..RoostdArgs::default()
        };
        let invalid = |error: ConfigError| CtlError::Usage(error.to_string());
        let resolved = ConfigSources::from_process(&args)
            .map_err(invalid)?
            .resolve(&ConfigOverrides::default())
            .map_err(invalid)?;
        for warning in &resolved.warnings {
            warn(&warning.to_string());
        }
        Ok(resolved.config)
    }
}
