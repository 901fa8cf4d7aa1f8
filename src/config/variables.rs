//! Roost's environment variables. `ROOST_QUOTA_DML_ENABLED` sets `quota.dml.enabled`, and `ROOST_QUOTA_DML` sets that
//! section to a mapping in YAML.

use std::collections::BTreeMap;

use super::layers::Layers;
use super::{ConfigProblem, RawSetting, ValueOrigin, hints, schema, unquote};

pub(super) const ENV_PREFIX: &str = "ROOST_";

/// Unknown variables in these sections are errors. Others only cause a warning, because earlier releases accept them.
const STRICT_SECTIONS: &str = "node cluster listen advertise raft storage tso cache tls etcd milvus limits quota \
    streaming broadcast object_storage compaction query security log";

/// Variables of roostctl, scripts, the build and tests, which roostd ignores. Each name also matches as a prefix.
const TOOL_VARS: &str = "azurite bin_dir build chaos commit crash etcd_requests etcd_seed etcd_skip failpoints fuzz \
    home milvus_venv model mutation newest_venv offer_apply_version operator port_offset profile released_programs \
    releases rows sdks seeds servers shim sim simulation sync_journal tools_venv venv";

impl Layers {
    pub(super) fn add_variables(&mut self, environment: &BTreeMap<String, String>) {
        for (variable, text) in environment {
            let Some(name) = variable.strip_prefix(ENV_PREFIX).map(str::to_ascii_lowercase) else { continue };
            if is_service_link(&name, text) {
                continue;
            }
            match find_key(&name) {
                Some(key) => self.add_variable(variable, key, text),
                None if TOOL_VARS.split(' ').any(|tool| name == tool || strip_section(tool, &name).is_some()) => {}
                None => self.add_unknown(variable, &name),
            }
        }
    }

    fn add_variable(&mut self, variable: &str, key: &str, text: &str) {
        let origin = ValueOrigin::Variable(variable.to_owned());
        self.add(RawSetting { key: key.to_owned(), text: unquote(text).to_owned(), origin });
    }

    fn add_unknown(&mut self, variable: &str, name: &str) {
        let hint = hints::for_variable(name).map(|hint| format!("; {hint}")).unwrap_or_default();
        let suffix = STRICT_SECTIONS.split(' ').find_map(|section| strip_section(section, name));
        // Earlier releases ignore `port` and `port_*` as Kubernetes service links, so these must not become errors.
        let is_strict = suffix.is_some_and(|rest| rest != "port" && !rest.starts_with("port_"));
        let key = variable.to_owned();
        if is_strict {
            self.problems.push(ConfigProblem { key, reason: format!("unknown variable{hint}") });
        } else {
            self.warnings.push(ConfigProblem { key, reason: format!("unknown variable, which has no effect{hint}") });
        }
    }
}

/// Returns the variable that sets a key.
pub(super) fn variable_name(key: &str) -> String {
    format!("{ENV_PREFIX}{}", key.replace('.', "_").to_ascii_uppercase())
}

/// Returns the key that a variable sets. A top-level section cannot be set by a variable.
fn find_key(name: &str) -> Option<&'static str> {
    schema::keys().find(|key| key.len() == name.len() && key.contains('.') && key.replace('.', "_") == name)
}

fn strip_section<'a>(section: &str, name: &'a str) -> Option<&'a str> {
    name.strip_prefix(section)?.strip_prefix('_')
}

/// For a service named `roost-x`, Kubernetes sets `ROOST_X_SERVICE_HOST`, `ROOST_X_SERVICE_PORT`, `ROOST_X_PORT`,
/// `ROOST_X_PORT_19530_TCP` and the like.
fn is_service_link(name: &str, text: &str) -> bool {
    let name = format!("_{name}");
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    name.ends_with("_service_host")
        || name.contains("_service_port")
        || name.ends_with("_port") && is_url
        || name.split("_port_").skip(1).any(|rest| rest.starts_with(|ch: char| ch.is_ascii_digit()))
}
