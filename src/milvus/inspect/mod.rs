//! What every coordinator reports about its node: readiness, configuration, system metrics and data for Milvus' WebUI.

mod other_members;
pub mod readiness;
pub mod system_info;
pub mod webui;
