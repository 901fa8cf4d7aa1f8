//! Judges what the streaming nodes' settings say about a kind of WAL. Nodes do not tell Woodpecker's.

use std::collections::BTreeMap;

use roost_config::milvus_keys::normalize;
use roost_state_machine::pb::common::{KeyValuePair, WalName};

const KAFKA_BROKERS: &str = "kafka.brokerList";
const KAFKA_LOGIN: [&str; 2] = ["kafka.saslUsername", "kafka.saslPassword"];
const PULSAR_ADDRESS: &str = "pulsar.address";
/// What Milvus 3.0.3 and later return for a value that they keep secret, also for an empty one.
const MASK: &str = "*****";

/// The settings of one node, by their normalized keys.
pub(super) struct NodeSettings {
    node: i64,
    values: BTreeMap<String, String>,
}

impl NodeSettings {
    pub(super) fn new(node: i64, pairs: Vec<KeyValuePair>) -> Self {
        NodeSettings { node, values: pairs.into_iter().map(|pair| (normalize(&pair.key), pair.value)).collect() }
    }

    fn get(&self, key: &str) -> &str {
        self.values.get(&normalize(key)).map_or("", |value| value.trim())
    }

    /// The order of a list of brokers does not matter.
    fn sorted(&self, key: &str) -> Vec<&str> {
        let mut parts: Vec<&str> = self.get(key).split(',').map(str::trim).collect();
        parts.sort_unstable();
        parts
    }
}

/// Returns the keys that decide where a node finds a channel's topic. The first one needs a value.
fn location_keys(kind: WalName) -> &'static [&'static str] {
    match kind {
        WalName::Kafka => &[KAFKA_BROKERS],
        WalName::Pulsar => &[PULSAR_ADDRESS, "pulsar.port", "pulsar.tenant", "pulsar.namespace"],
        _ => &[],
    }
}

/// Returns why these nodes must not use the kind.
pub(super) fn find_fault(kind: WalName, nodes: &[NodeSettings]) -> Option<String> {
    let keys = location_keys(kind);
    let address = keys.first()?;
    // A node that hides its settings may leave them out.
    let nodes: Vec<&NodeSettings> = nodes.iter().filter(|settings| !settings.values.is_empty()).collect();
    for settings in &nodes {
        let node = settings.node;
        if settings.get(address).is_empty() {
            return Some(format!("streaming node {node} has no {address}: set it, and restart the node"));
        }
        let [user, password] = KAFKA_LOGIN.map(|key| settings.get(key));
        if kind == WalName::Kafka && user != MASK && password != MASK && user.is_empty() != password.is_empty() {
            return Some(format!("streaming node {node} has only one of {}", KAFKA_LOGIN.join(" and ")));
        }
    }
    keys.iter().find_map(|key| {
        let mut known = nodes.iter().filter(|settings| settings.get(key) != MASK);
        let first = known.next()?;
        let other = known.find(|other| other.sorted(key) != first.sorted(key))?;
        let describe = |settings: &NodeSettings| format!("{:?} on node {}", settings.get(key), settings.node);
        Some(format!("{key} is {}, but {}", describe(first), describe(other)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(kind: WalName, nodes: &[&[(&str, &str)]]) -> String {
        let pair = |(key, value): &(&str, &str)| KeyValuePair { key: (*key).into(), value: (*value).into() };
        let settings = |(pairs, node): (&&[_], i64)| NodeSettings::new(node, pairs.iter().map(pair).collect());
        find_fault(kind, &nodes.iter().zip(1..).map(settings).collect::<Vec<_>>()).unwrap_or_default()
    }

    #[test]
    fn all_nodes_need_the_same_broker() {
        let brokers = |list| [("kafkabrokerlist", list)];
        assert_eq!(fault(WalName::Kafka, &[&brokers("a,b"), &brokers("b, a"), &brokers(MASK), &[]]), "");
        let differing = fault(WalName::Kafka, &[&brokers("a"), &brokers("b")]);
        assert_eq!(differing, r#"kafka.brokerList is "a" on node 1, but "b" on node 2"#);
        assert!(fault(WalName::Kafka, &[&brokers("a"), &brokers("")]).starts_with("streaming node 2 has no kafka."));
        let tenant = |name| [("pulsar.address", "p"), ("pulsar.tenant", name)];
        assert!(fault(WalName::Pulsar, &[&tenant("a"), &tenant("b")]).starts_with("pulsar.tenant is"));
        assert_eq!(fault(WalName::WoodPecker, &[&brokers("")]), "");
    }

    #[test]
    fn half_a_login_would_crash_the_node() {
        let login = |user, password| [(KAFKA_BROKERS, "a"), (KAFKA_LOGIN[0], user), (KAFKA_LOGIN[1], password)];
        assert!(fault(WalName::Kafka, &[&login("me", "")]).contains("has only one of kafka.saslUsername and"));
        assert_eq!(fault(WalName::Kafka, &[&login("", ""), &login("me", "secret"), &login("", MASK)]), "");
    }
}
