//! Tests the import and export of pchannels, the streaming version and the replication configuration.

use prost::Message as _;
use roost_state_machine::pb::common::{ConnectionParam, CrossClusterTopology, MilvusCluster, ReplicateConfiguration};
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::pb::migration::streaming_record::Kind;
use roost_state_machine::pb::migration::{PChannel, PChannels, StreamingRecord};
use roost_state_machine::pb::store::PChannelState;
use roost_state_machine::pb::streaming::{
    CChannelMeta, PChannelInfo, PChannelMeta, PChannelMetaState, ReplicateConfigurationMeta, StreamingVersion,
};
use roost_state_machine::state::streaming::pchannel::{SetChannelPrefix, SetChannels};
use roost_state_machine::state::testing::{self, World, create_collection};
use roost_state_machine::state::{Command, PChannelCommand, pchannel_name};

use super::*;
use crate::testing::{KeyMap, ROOT, message, put, recorded, remove, report, run_export, run_import};

fn path(name: &str) -> String {
    format!("{PCHANNELS}{name}")
}

fn refusals(keys: &KeyMap) -> String {
    report(keys).refusals.lines.join("\n")
}

/// Returns a cluster without collections that has these pchannels, the control channel on the last one.
fn cluster_with(names: &[&str]) -> KeyMap {
    let mut keys = recorded();
    for prefix in ["root-coord/database/co", "root-coord/database/al", "datacoord-meta/", "streaming", "querycoord-"] {
        remove(&mut keys, prefix);
    }
    put(&mut keys, VERSION, StreamingVersion { version: VERSION_2_6_5 }.encode_to_vec());
    for name in names {
        let channel = Some(PChannelInfo { name: (*name).to_owned(), term: 7, access_mode: 1 });
        put(&mut keys, &path(name), PChannelMeta { channel, ..PChannelMeta::default() }.encode_to_vec());
        put(&mut keys, CONTROL_CHANNEL, CChannelMeta { pchannel: (*name).to_owned() }.encode_to_vec());
    }
    keys
}

#[test]
fn recorded_pchannels_keep_their_terms_and_lose_their_nodes() {
    let (world, report) = run_import(&recorded());
    assert_eq!(report.moved["pchannels"], 16);
    let common = world.view().streaming().unwrap();
    assert_eq!((common.pchannels, common.control_channel), (16, pchannel_name(0)));
    assert!(common.ever_enabled && common.announced && common.topics.is_empty());
    let rows = world.view().pchannels().unwrap();
    assert_eq!(rows.len(), 16);
    assert!(rows.iter().all(|row| row.term == 2 && row.node.is_none() && row.state() == PChannelState::Unavailable));
}

#[test]
fn a_round_trip_loses_only_node_assignments() {
    let keys = recorded();
    let (back, _) = run_export(&run_import(&keys).0);
    assert_eq!(message::<StreamingVersion>(&back, VERSION), message(&keys, VERSION));
    assert_eq!(message::<CChannelMeta>(&back, CONTROL_CHANNEL), message(&keys, CONTROL_CHANNEL));
    for path in (0..16).map(|number| path(&pchannel_name(number))) {
        let state = PChannelMetaState::PchannelMetaStateUninitialized.into();
        assert_eq!(message::<PChannelMeta>(&back, &path), PChannelMeta { node: None, state, ..message(&keys, &path) });
    }
}

#[test]
fn new_collections_use_the_imported_names() {
    for names in [["p_0", "p_1"], ["p_0", "p_2"], ["one", "two"]] {
        let (mut world, _) = run_import(&cluster_with(&names));
        // Every leader proposes the pchannel prefix from its configuration.
        world.run(Command::PChannel(PChannelCommand::SetPrefix(SetChannelPrefix { prefix: "other".to_owned() })));
        world.run(Command::PChannel(PChannelCommand::SetChannels(SetChannels { count: 16, topics: Vec::new() })));
        let mut create = create_collection("", "new");
        create.shards = 2;
        world.run(Command::CreateCollection(create));
        assert_eq!(world.view().collection(1, "new").unwrap().unwrap().pchannels, names);
        assert_eq!(world.view().streaming().unwrap().control_channel, names[1]);
        assert_eq!(world.view().pchannel(names[0]).unwrap().unwrap().access_mode, 0, "Roost only opens for writing");
        let (back, report) = run_export(&world);
        assert_eq!(report.moved["pchannels"], 2);
        assert_eq!(message::<PChannelMeta>(&back, &path(names[1])).channel.unwrap().term, 7);
    }
}

#[test]
fn a_cluster_that_never_had_a_node_exports_its_first_pchannels() {
    let (keys, _) = run_export(&World::default());
    assert_eq!(message::<CChannelMeta>(&keys, CONTROL_CHANNEL).pchannel, pchannel_name(0));
    let rows = run_import(&keys).0.view().pchannels().unwrap();
    assert_eq!(rows.len(), 16);
    assert!(rows.iter().all(|row| row.term == 1 && row.state() == PChannelState::Uninitialized));
}

#[test]
fn the_keys_of_early_versions_are_read() {
    let mut keys = cluster_with(&["p_0", "p_1"]);
    remove(&mut keys, VERSION);
    remove(&mut keys, CONTROL_CHANNEL);
    put(&mut keys, OLD_VERSION, StreamingVersion { version: VERSION_2_6_0 }.encode_to_vec());
    put(&mut keys, OLD_CONTROL_CHANNEL, CChannelMeta { pchannel: "p_1".to_owned() }.encode_to_vec());
    let (world, report) = run_import(&keys);
    assert_eq!(world.view().streaming().unwrap().control_channel, "p_1");
    assert!(report.unknown.is_empty(), "{report:?}");
}

#[test]
fn other_versions_and_unserved_pchannels_are_refused() {
    let mut keys = recorded();
    remove(&mut keys, &path(&pchannel_name(12)));
    assert!(refusals(&keys).contains("orders uses the pchannel by-dev-rootcoord-dml_12"));
    assert!(refusals(&cluster_with(&["looks_like_a_v0"])).contains("\"looks_like_a_v0\" is no name"));
    let mut keys = recorded();
    put(&mut keys, VERSION, StreamingVersion { version: 4 }.encode_to_vec());
    assert!(refusals(&keys).contains("the streaming version is 4"));
    remove(&mut keys, VERSION);
    assert!(refusals(&keys).contains("finish the upgrade"));
}

#[test]
fn only_a_configuration_without_a_topology_moves() {
    let connection_param = Some(ConnectionParam { uri: "http://localhost:1".into(), token: "the-secret".into() });
    let cluster = MilvusCluster { cluster_id: "east".into(), connection_param, pchannels: Vec::new() };
    let mut configuration = ReplicateConfiguration { clusters: vec![cluster], cross_cluster_topology: Vec::new() };
    let stored = |configuration: &ReplicateConfiguration| ReplicateConfigurationMeta {
        replicate_configuration: Some(configuration.clone()),
        ..ReplicateConfigurationMeta::default()
    };
    let mut keys = recorded();
    put(&mut keys, REPLICATION, stored(&configuration).encode_to_vec());
    let (back, _) = run_export(&run_import(&keys).0);
    assert_eq!(message::<ReplicateConfigurationMeta>(&back, REPLICATION), stored(&configuration));
    let edge = CrossClusterTopology { source_cluster_id: "east".into(), target_cluster_id: "west".into() };
    configuration.cross_cluster_topology.push(edge);
    put(&mut keys, REPLICATION, stored(&configuration).encode_to_vec());
    let refusal = refusals(&keys);
    assert!(refusal.contains("\"east\" is replicated to \"west\"") && !refusal.contains("the-secret"), "{refusal}");
    let mut keys = recorded();
    put(&mut keys, "streamingcoord-meta/replicating-pchannel/west-p_0", Vec::new());
    assert!(refusals(&keys).contains("CDC"));
}

#[test]
fn the_state_refuses_a_second_list_of_pchannels() {
    let pchannels = vec![PChannel { name: "p_0".into(), term: 3, ..PChannel::default() }];
    let record = PChannels { prefix: "p".into(), pchannels, control_channel: "p_0".into() };
    let record = Subject::Streaming(StreamingRecord { kind: Some(Kind::Pchannels(record)) });
    let refusal = testing::migration::import(&mut World::default(), ROOT, vec![record.clone(), record]).unwrap_err();
    assert!(refusal.to_string().contains("has its pchannels already"), "{refusal}");
}
