//! A resource group's configuration: its forms and its validation. Error codes and messages match Milvus.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::placement::GroupMap;
use crate::error::Rejection;
use crate::pb::rg::{ResourceGroupConfig, ResourceGroupLimit, ResourceGroupNodeFilter, ResourceGroupTransfer};
use crate::pb::store;
use crate::pb::store::ResourceGroup;
use crate::state::catalog::property::to_pairs;
use crate::state::engine::limits::{MAX_REPLICAS, MAX_RESOURCE_GROUPS, test_scaled};

const MAX_LABEL_BYTES: usize = MAX_REPLICAS * 64;

/// A resource group's configuration. `requests` and `limits` are its minimum and maximum number of nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupConfig {
    pub requests: i32,
    pub limits: i32,
    pub transfer_from: Vec<String>,
    pub transfer_to: Vec<String>,
    pub node_labels: Vec<(String, String)>,
}

impl fmt::Display for GroupConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_proto_text(true, true))
    }
}

impl From<&ResourceGroupConfig> for GroupConfig {
    fn from(config: &ResourceGroupConfig) -> Self {
        let names = |list: &[ResourceGroupTransfer]| list.iter().map(|other| other.resource_group.clone()).collect();
        let labels = config.node_filter.iter().flat_map(|filter| &filter.node_labels);
        GroupConfig {
            requests: config.requests.unwrap_or_default().node_num,
            limits: config.limits.unwrap_or_default().node_num,
            transfer_from: names(&config.transfer_from),
            transfer_to: names(&config.transfer_to),
            node_labels: labels.map(|label| (label.key.clone(), label.value.clone())).collect(),
        }
    }
}

impl ResourceGroup {
    /// Returns the configuration in Milvus' form.
    pub fn config(&self) -> ResourceGroupConfig {
        let transfer = |name: &String| ResourceGroupTransfer { resource_group: name.clone() };
        let labels = to_pairs(&self.node_labels);
        ResourceGroupConfig {
            requests: Some(ResourceGroupLimit { node_num: self.requests }),
            limits: Some(ResourceGroupLimit { node_num: self.limits }),
            transfer_from: self.transfer_from.iter().map(transfer).collect(),
            transfer_to: self.transfer_to.iter().map(transfer).collect(),
            node_filter: (!labels.is_empty()).then_some(ResourceGroupNodeFilter { node_labels: labels }),
        }
    }
}

impl GroupConfig {
    /// Formats the configuration as protobuf text, as Milvus does. A request may omit `requests` or `limits`.
    pub fn to_proto_text(&self, has_requests: bool, has_limits: bool) -> String {
        let nodes = |count: i32| if count == 0 { String::new() } else { format!("node_num:{count}") };
        let mut parts: Vec<String> = Vec::new();
        parts.extend(has_requests.then(|| format!("requests:{{{}}}", nodes(self.requests))));
        parts.extend(has_limits.then(|| format!("limits:{{{}}}", nodes(self.limits))));
        for (field, names) in [("transfer_from", &self.transfer_from), ("transfer_to", &self.transfer_to)] {
            parts.extend(names.iter().map(|name| format!("{field}:{{resource_group:{name:?}}}")));
        }
        parts.join(" ")
    }

    pub fn to_row(&self, name: &str) -> ResourceGroup {
        let label = |(key, value): &(String, String)| store::Property { key: key.clone(), value: value.clone() };
        ResourceGroup {
            name: name.to_owned(),
            requests: self.requests,
            limits: self.limits,
            transfer_from: self.transfer_from.clone(),
            transfer_to: self.transfer_to.clone(),
            node_labels: self.node_labels.iter().map(label).collect(),
            ..ResourceGroup::default()
        }
    }

    pub(super) fn check(&self, name: &str, groups: &GroupMap) -> Result<(), Rejection> {
        let reject = |detail: String| {
            let group = name.to_owned();
            let config = self.to_string();
            Err(Rejection::ResourceGroupConfig { group, config, detail })
        };
        if self.requests < 0 || self.limits < 0 {
            return reject("node num in `requests` or `limits` should not less than 0".to_owned());
        }
        if self.limits < self.requests {
            return reject("limits node num should not less than requests node num".to_owned());
        }
        for (field, others) in [("TransferFrom", &self.transfer_from), ("TransferTo", &self.transfer_to)] {
            for other in others {
                if other == name {
                    return reject(format!("resource group in `{field}` {other} should not be itself"));
                }
                if !groups.contains_key(other) {
                    return reject(format!("resource group in `{field}` {other} not exist"));
                }
            }
        }
        let label_bytes = self.node_labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        if self.transfer_from.len() + self.transfer_to.len() > 2 * test_scaled(MAX_RESOURCE_GROUPS)
            || label_bytes > MAX_LABEL_BYTES
        {
            return reject("the configuration is too long".to_owned());
        }
        Ok(())
    }
}
