//! Tests of served collections and resource groups: Milvus' replies, the placement of nodes, and stored bytes.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::golden::check;
use super::worker::registration;
use crate::pb::store::{self, Worker, WorkerRole};
use crate::state::cluster::worker::DeregisterWorker;
use crate::state::engine::tables;
use crate::state::serving::{
    CompleteReplicas, ConfigureLoads, CreateResourceGroup, DropResourceGroup, PlaceNodes, ReleaseIdle, SetBalance,
    SetClusterReplicas, SetSlowSwitches, TransferNodes, UpdateResourceGroups, WakeCollection,
};
use crate::state::testing::*;
use crate::state::*;

const DEFAULT: &str = "__default_resource_group";

fn config(requests: i32, limits: i32) -> GroupConfig {
    GroupConfig { requests, limits, ..GroupConfig::default() }
}

fn create(name: &str, config: GroupConfig) -> ServingCommand {
    ServingCommand::CreateGroup(CreateResourceGroup { name: name.into(), config })
}

fn update(name: &str, config: GroupConfig) -> ServingCommand {
    ServingCommand::UpdateGroups(UpdateResourceGroups { groups: vec![(name.into(), config)] })
}

fn drop_group(name: &str) -> ServingCommand {
    ServingCommand::DropGroup(DropResourceGroup { name: name.into() })
}

fn transfer(source: &str, target: &str, count: i32) -> ServingCommand {
    ServingCommand::TransferNodes(TransferNodes { source: source.into(), target: target.into(), count })
}

fn transfer_replica(collection_id: i64, source: &str, target: &str) -> ServingCommand {
    let source = source.into();
    let target = target.into();
    ServingCommand::TransferReplicas(TransferReplicas { collection_id, source, target, count: 1, ts: 1 })
}

impl World {
    fn serve(&mut self, command: ServingCommand) -> Result<bool, (i32, String)> {
        match self.run(Command::Serving(command)) {
            Reply::Serving(ServingReply::Recorded { changed }) => Ok(changed),
            Reply::Rejected(rejection) => Err((rejection.code(), rejection.reason())),
            reply => panic!("{reply:?}"),
        }
    }

    fn query_node(&mut self, labels: &[(&str, &str)]) -> i64 {
        let name = format!("node {}", self.index);
        let labels = labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let address = format!("10.0.0.1:{}", 21_000 + self.index);
        self.register(RegisterWorker { labels, address, ..registration(&name, WorkerRole::QueryNode) }).0
    }

    fn nodes_of(&self, group: &str) -> Vec<i64> {
        self.view().resource_groups().unwrap().remove(group).map(|group| group.nodes).unwrap()
    }
}

#[test]
fn renamed_groups_keep_their_nodes_together() {
    for (apply_version, stay_together) in [(9, false), (10, true)] {
        let mut world = World { apply_version, ..World::with_workers() };
        for (name, nodes) in [("a1", 2), ("a2", 2), ("b1", 0), ("b2", 0)] {
            world.serve(create(name, config(nodes, nodes))).unwrap();
        }
        for _ in 0..4 {
            world.query_node(&[]);
        }
        let before = ["a1", "a2"].map(|name| world.nodes_of(name));
        let renamed = [("a1", 0), ("a2", 0), ("b1", 2), ("b2", 2)];
        let groups = renamed.map(|(name, nodes)| (name.to_owned(), config(nodes, nodes))).into();
        world.serve(ServingCommand::UpdateGroups(UpdateResourceGroups { groups })).unwrap();
        assert_eq!(["b1", "b2"].map(|name| world.nodes_of(name)) == before, stay_together, "{apply_version}");
    }
}

/// The expected replies were recorded from Milvus 2.6.20.
#[test]
fn all_groups_together_have_a_bounded_size() {
    let mut world = World::default();
    let hollow = || GroupConfig { node_labels: vec![Default::default(); 20_000], ..config(0, 0) };
    assert_eq!(world.serve(create("a", hollow())), Ok(true));
    assert_eq!(world.serve(create("b", hollow())).unwrap_err().0, 1102);
    assert_eq!(world.serve(drop_group("a")), Ok(true));
    assert_eq!(world.serve(create("b", hollow())), Ok(true));
}

#[test]
fn commands_about_groups_get_milvus_replies() {
    let mut world = World::with_workers();
    let refused = [
        (create("", config(0, 0)), 1101, "resource group name couldn't be empty: missing parameter"),
        (
            create(DEFAULT, config(0, 0)),
            301,
            "resource group already exist, but create with different config[rg=__default_resource_group]",
        ),
        (
            update("arg", config(-1, 0)),
            303,
            "node num in `requests` or `limits` should not less than 0: resource group illegal \
             config[rg=arg][config=requests:{node_num:-1} limits:{}]",
        ),
        (
            update("arg", config(5, 1)),
            303,
            "limits node num should not less than requests node num: resource group illegal \
             config[rg=arg][config=requests:{node_num:5} limits:{node_num:1}]",
        ),
        (update("nothing", config(0, 0)), 300, "resource group not found[rg=nothing]"),
        (
            transfer("arg", "arg", 1),
            1100,
            "source resource group and target resource group should not be the same, resource group: arg: invalid \
             parameter",
        ),
        (transfer("nothing", "arg", 1), 300, "resource group not found[rg=nothing]"),
        (transfer("arg", DEFAULT, 0), 1100, "invalid parameter[expected=NumNode > 0][actual=invalid NumNode 0]"),
        (
            transfer("arg", DEFAULT, 99),
            304,
            "resource group node not enough[rg=arg][currentNodeNum=0][expectedNodeNum=99]",
        ),
        (
            drop_group("arg"),
            1100,
            "resource group's limits node num is not 0: invalid parameter[expected=not empty resource \
             group][actual=arg]",
        ),
        (
            drop_group(DEFAULT),
            1100,
            "default resource group is not deletable: invalid parameter[expected=not default resource \
             group][actual=__default_resource_group]",
        ),
    ];
    assert_eq!(world.serve(create("arg", config(0, 0))), Ok(true));
    assert_eq!(world.serve(create("arg", config(0, 0))), Ok(false));
    assert_eq!(world.serve(update("arg", config(0, 5))), Ok(true));
    for (command, code, text) in refused {
        assert_eq!(world.serve(command), Err((code, text.to_owned())));
    }
    world.serve(update("arg", config(0, 0))).unwrap();
    assert_eq!((world.serve(drop_group("arg")), world.serve(drop_group("arg"))), (Ok(true), Ok(false)));
    assert_eq!(world.view().resource_groups().unwrap().into_keys().collect::<Vec<_>>(), [DEFAULT]);
}

#[test]
fn nodes_join_the_groups_that_need_them_and_stay() {
    let mut world = World::with_workers();
    let first = world.query_node(&[]);
    let second = world.query_node(&[]);
    world.query_node(&[("STREAMING-EMBEDDED", "1")]);
    assert_eq!(world.nodes_of(DEFAULT), [first, second], "those inside streaming nodes belong to no group");
    assert!(!world.view().has_unplaced_nodes().unwrap());
    world.serve(create("rg1", config(0, 0))).unwrap();
    let both = vec![(DEFAULT.to_owned(), config(1, 5)), ("rg1".to_owned(), config(1, 1))];
    world.serve(ServingCommand::UpdateGroups(UpdateResourceGroups { groups: both })).unwrap();
    assert_eq!((world.nodes_of("rg1"), world.nodes_of(DEFAULT)), (vec![first], vec![second]));
    // A new node fills the vacancy. A node that is bound to a group creates that group.
    let third = world.query_node(&[]);
    let pinned = world.query_node(&[("RESOURCE_GROUP", "own")]);
    assert_eq!((world.nodes_of(DEFAULT), world.nodes_of("own")), (vec![second, third], vec![pinned]));
    assert!(world.view().has_unplaced_nodes().unwrap());
    assert_eq!(world.serve(ServingCommand::PlaceNodes(PlaceNodes)), Ok(true));
    assert!(!world.view().has_unplaced_nodes().unwrap());
    world.run(Command::Worker(WorkerCommand::Leave(DeregisterWorker { id: first })));
    assert_eq!(world.nodes_of("rg1"), [second], "it wants one, and the default group has more than it wants");
    world.serve(transfer("rg1", DEFAULT, 1)).unwrap();
    assert_eq!((world.nodes_of("rg1"), world.nodes_of(DEFAULT)), (vec![], vec![second, third]));
}

#[test]
fn transfers_of_replicas_build_on_each_other() {
    let mut world = World::default();
    let created = world.run(Command::CreateCollection(create_collection("", "c")));
    let Reply::CollectionCreated { collection_id: id, .. } = created else { panic!("{created:?}") };
    world.run(Command::Index(IndexCommand::Create(index_command(id, 101, "v"))));
    let load = LoadCollection { replicas: vec![DEFAULT.into(); 2], ..load_command(id) };
    world.run(load);
    for group in ["a", "b"] {
        world.serve(create(group, config(0, 0))).unwrap();
        assert_eq!(world.serve(transfer_replica(id, DEFAULT, group)), Ok(true));
    }
    let replicas = world.view().load(id).unwrap().unwrap().replicas;
    let groups: BTreeSet<&str> = replicas.iter().map(|replica| replica.resource_group.as_str()).collect();
    assert_eq!(groups, ["a", "b"].into());
    assert_eq!(world.serve(transfer_replica(id, DEFAULT, "a")).unwrap_err().0, 1100, "none is left");
}

#[test]
fn records_apply_only_to_their_own_load() {
    let mut world = World::default();
    let Reply::CollectionCreated { collection_id, .. } =
        world.run(Command::CreateCollection(create_collection("", "c")))
    else {
        panic!()
    };
    let record = |load_ts| {
        let target = Some(ServedTarget { version: 7, channels: vec!["v".into()], partitions: vec![1] });
        let waiting = Some(PartitionProgress { partitions: 0, percent: 0 });
        ServingCommand::Record(RecordServing { collection_id, load_ts, target, waiting, replicas: None })
    };
    assert_eq!(world.serve(record(TS)), Ok(false), "it is not loaded");
    let row = store::Load { collection_id, updated_ts: TS, ..Default::default() };
    let mut txn = roost_machine::kv::Txn::new(&world.tables);
    tables::LOADS.put(&mut txn, &collection_id, &row);
    let rows = txn.into_rows();
    world.tables.commit(rows);
    assert_eq!(
        (world.serve(record(TS - 1)), world.serve(record(TS)), world.serve(record(TS))),
        (Ok(false), Ok(true), Ok(false))
    );
    assert_eq!(world.view().serving(collection_id).unwrap().target_version, 7);
    world.run(drop_collection("", "c"));
    assert_eq!(world.view().serving(collection_id).unwrap(), store::Serving::default());
}

#[test]
fn every_node_learns_that_a_live_delegator_is_withdrawn() {
    let mut world = World::with_workers();
    let created = world.run(Command::CreateCollection(create_collection("", "c")));
    let Reply::CollectionCreated { collection_id, .. } = created else { panic!("{created:?}") };
    world.run(Command::Index(IndexCommand::Create(index_command(collection_id, 101, "v"))));
    world.run(load_command(collection_id));
    let load_ts = world.view().load(collection_id).unwrap().unwrap().updated_ts;
    let [first, second] = [(); 2].map(|()| world.query_node(&[]));
    let unregistered = second + 1000;
    let publish = |node| {
        let target = Some(ServedTarget { version: 7, channels: vec!["v".into()], partitions: vec![1] });
        let waiting = Some(PartitionProgress::default());
        let replicas = Some(vec![ServedReplica { delegators: vec![("v".into(), node, true)], ..Default::default() }]);
        Command::from(RecordServing { collection_id, load_ts, target, waiting, replicas })
    };
    let mut withdraws = |command| world.apply(&entry(TS_MS, None, command)).1.contains(&Event::DelegatorWithdrawn);
    assert!(!withdraws(publish(unregistered)));
    assert!(!withdraws(publish(first)));
    assert!(withdraws(publish(second)));
    assert!(!withdraws(publish(second)));
    assert!(withdraws(ReleaseIdle { collection_id, load_ts }.into()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn every_node_has_one_group_and_no_group_lacks_what_another_one_has_to_spare(
        sizes in proptest::collection::vec((0..4_i32, 0..4_i32), 1..5),
        count in 0..12_i64,
        before in proptest::collection::vec(0..5_usize, 12),
    ) {
        let mut groups = BTreeMap::new();
        for (at, (requests, more)) in sizes.iter().enumerate() {
            let name = if at == 0 { DEFAULT.to_owned() } else { format!("g{at}") };
            let had = (1..=12).filter(|id| before[usize::try_from(*id).unwrap() - 1] == at).collect();
            let limits = requests + more;
            let group = store::ResourceGroup {
                name: name.clone(),
                requests: *requests,
                limits,
                nodes: had,
                ..Default::default()
            };
            groups.insert(name, group);
        }
        let node = |id| Worker { id, role: WorkerRole::QueryNode.into(), ..Default::default() };
        let nodes: Vec<Worker> = (1..=count).map(node).collect();
        serving::place_nodes(&mut groups, &nodes);
        let placed: Vec<i64> = groups.values().flat_map(|group| &group.nodes).copied().collect();
        prop_assert_eq!(placed.len(), nodes.len());
        prop_assert_eq!(placed.into_iter().collect::<BTreeSet<_>>().len(), nodes.len());
        let size = |group: &store::ResourceGroup| i32::try_from(group.nodes.len()).unwrap();
        let lacks = groups.values().any(|group| size(group) < group.requests);
        let spares = groups.values().any(|group| size(group) > group.requests);
        prop_assert!(!(lacks && spares), "{:?}", groups);
        let overfull = groups.values().any(|group| group.name != DEFAULT && size(group) > group.limits);
        prop_assert!(!overfull, "{:?}", groups);
        let once = groups.clone();
        serving::place_nodes(&mut groups, &nodes);
        prop_assert_eq!(groups, once, "placed nodes stay");
    }
}

#[test]
fn commands_keep_their_bytes() {
    let served =
        ServedReplica { id: 1, nodes: vec![2], streaming_nodes: vec![3], delegators: vec![("v".into(), 3, true)] };
    let record = RecordServing {
        collection_id: 300,
        load_ts: 1,
        target: Some(ServedTarget { version: 2, channels: vec!["v".into()], partitions: vec![301] }),
        waiting: Some(PartitionProgress { partitions: 1, percent: 50 }),
        replicas: Some(vec![served]),
    };
    let replicas = ChangeReplicas { collection_id: 300, groups: vec!["g".into()], ts: 1 };
    let full = GroupConfig {
        transfer_from: vec!["a".into()],
        transfer_to: vec!["b".into()],
        node_labels: vec![("k".into(), "v".into())],
        ..config(1, 2)
    };
    let settings = Some(LoadSettings { replicas: 2, groups: vec!["g".into()] });
    let cluster = ClusterReplicas { settings: LoadSettings { replicas: 2, groups: vec!["g".into()] }, forced: true };
    let commands = [
        ("record serving", ServingCommand::Record(record)),
        ("create group", create("g", full)),
        ("update groups", update("g", config(1, 2))),
        ("drop group", drop_group("g")),
        ("transfer nodes", transfer("a", "b", 1)),
        ("place nodes", ServingCommand::PlaceNodes(PlaceNodes)),
        ("change replicas", ServingCommand::ChangeReplicas(replicas)),
        ("configure loads", ServingCommand::ConfigureLoads(ConfigureLoads { collections: vec![300], settings })),
        ("set balance", ServingCommand::SetBalance(SetBalance { policy: Some("p".into()), suspended: Some(true) })),
        ("set cluster replicas", ServingCommand::SetClusterReplicas(SetClusterReplicas { config: cluster })),
        ("complete replicas", ServingCommand::CompleteReplicas(CompleteReplicas { collection_id: 300, load_ts: 1 })),
        ("transfer replicas", transfer_replica(300, "a", "b")),
        ("slow switches", ServingCommand::SetSlowSwitches(SetSlowSwitches { collection_id: 300, are_slow: true })),
        ("release idle", ServingCommand::ReleaseIdle(ReleaseIdle { collection_id: 300, load_ts: 1 })),
        ("wake", ServingCommand::Wake(WakeCollection { collection_id: 300, ts: 1 })),
        (
            "confirm changes",
            ServingCommand::ConfirmChanges(ConfirmChanges {
                collection_id: 300,
                load_ts: 1,
                min_version: 2,
                imports: vec![3],
                releases: vec![4],
                truncation: Some(5),
            }),
        ),
    ];
    let entries: Vec<_> = commands
        .into_iter()
        .map(|(name, command)| (name, entry(TS_MS, None, Command::Serving(command)).encode().unwrap()))
        .collect();
    check(&entries, GOLDEN);
}

const GOLDEN: &[(&str, &str)] = &[
    (
        "record serving",
        "01fd9883df51930100000004726f6f740f3132372e302e302e313a34303030301600fb580201010401017601fb5a020101320101020104\
         01060101760601",
    ),
    (
        "create group",
        "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016010167020401016101016201016b0176",
    ),
    ("update groups", "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016020101670204000000"),
    ("drop group", "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016030167"),
    ("transfer nodes", "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016040161016202"),
    ("place nodes", "01fd9883df51930100000004726f6f740f3132372e302e302e313a34303030301605"),
    ("change replicas", "01fd9883df51930100000004726f6f740f3132372e302e302e313a34303030301606fb580201016701"),
    ("configure loads", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160701fb58020104010167"),
    ("set balance", "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016080101700101"),
    ("set cluster replicas", "01fd9883df51930100000004726f6f740f3132372e302e302e313a343030303016090401016701"),
    ("complete replicas", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160afb580201"),
    ("transfer replicas", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160bfb5802016101620201"),
    ("slow switches", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160cfb580201"),
    ("release idle", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160dfb580201"),
    ("wake", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160efb580201"),
    ("confirm changes", "01fd9883df51930100000004726f6f740f3132372e302e302e313a3430303030160ffb58020104010601080105"),
];
