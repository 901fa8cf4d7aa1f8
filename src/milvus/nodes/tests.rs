//! Tests keep-alives and the published coordinator sessions on a single leader, without sockets.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use prost::Message;
use roost_cluster::call::RequestTracker;
use roost_cluster::leader::clock::{GuardedClock, SystemClock};
use roost_cluster::leader::{self, Leader};
use roost_cluster::lessor::Lessor;
use roost_cluster::loads::WorkerLoads;
use roost_cluster::peers::Peers;
use roost_cluster::proposer::Proposer;
use roost_cluster::raft_node::{ClusterMember, RaftNode, StateChange};
use roost_cluster::relay::{LeaseRenewal, Relay};
use roost_cluster::testing::{SoloRaftNode, call, eventually};
use roost_config::MilvusSettings;
use roost_platform::process::metrics::Metrics;
use roost_state_machine::pb::common::{MessageId, WalName};
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest};
use roost_state_machine::pb::etcd::kv::KeyValue;
use roost_state_machine::pb::relay::KeepAlive;
use roost_state_machine::pb::session::LoadReport;
use roost_state_machine::pb::store::WorkerRole;
use roost_state_machine::state::cluster::worker::{ConfigureWorkers, DrainWorker};
use roost_state_machine::state::cluster::worker::{NodeCapacity, SessionValue};
use roost_state_machine::state::keyspace::{self, KeyspaceCommand};
use roost_state_machine::state::keyspace::{DeleteKeys, PutKey, RevokeLease};
use roost_state_machine::state::streaming::pchannel::AddPChannels;
use roost_state_machine::state::{Command, PChannelCommand, RegisterWorker, Reply, View, WorkerCommand, WorkerReply};

use super::*;

struct Fixture {
    raft: Arc<SoloRaftNode>,
    clock: Arc<GuardedClock>,
    relay: Arc<Relay>,
    loads: Arc<WorkerLoads>,
}

/// Starts a node that leads term 1 and has committed the session prefix.
async fn fixture(publish: PublishMode) -> Fixture {
    fixture_on(SoloRaftNode::new(), publish, MilvusSettings::default()).await
}

async fn fixture_on(raft: Arc<SoloRaftNode>, publish: PublishMode, settings: MilvusSettings) -> Fixture {
    let own = ClusterMember { id: 1, voter: true, internal: "10.0.0.9:22125".into(), ..ClusterMember::default() };
    let other = ClusterMember { id: 2, voter: true, internal: "10.0.0.8:22125".into(), ..ClusterMember::default() };
    *raft.members.lock() = vec![own, other];
    let clock = Arc::new(GuardedClock::new(Arc::new(SystemClock::default()), 60_000));
    let proposer = Proposer::new(raft.clone(), clock.clone());
    let lessor = Lessor::new(raft.clone(), Arc::new(SystemClock::default()));
    let loads = Arc::<WorkerLoads>::default();
    let peers = Arc::new(Peers::new(None));
    let requests = RequestTracker::new(1, 1);
    let metrics = Arc::new(Metrics::new());
    let relay = Relay::new(raft.clone(), proposer.clone(), lessor.clone(), loads.clone(), peers, requests, metrics);
    let versions = VersionGate::from_config(&settings);
    let task = SessionTask::new(
        lessor.clone(),
        loads.clone(),
        publish,
        None,
        versions,
        roost_config::LiveConfig::new(Default::default()),
        roost_cluster::keyring::Keyring::from_config(&Default::default()),
    );
    clock.mark_verified(1);
    raft.lead(1);
    tokio::spawn(leader::run(proposer, vec![lessor, task]));
    let fixture = Fixture { raft, clock, relay, loads };
    fixture.wait_until("sessions have a place", |view| !view.worker_meta().unwrap().session_prefix.is_empty()).await;
    fixture
}

impl Fixture {
    async fn wait_until(&self, what: &str, condition: impl Fn(&View<'_>) -> bool) {
        assert!(eventually(async || condition(&self.raft.view().unwrap())).await, "{what}");
    }

    /// Returns the server id and the lease.
    async fn register(&self, request: &str, ttl_s: i64) -> (i64, i64) {
        self.register_version(request, ttl_s, "2.6.20").await
    }

    async fn register_version(&self, request: &str, ttl_s: i64, version: &str) -> (i64, i64) {
        let command = RegisterWorker {
            request: request.into(),
            role: WorkerRole::StreamingNode.into(),
            address: "10.0.0.1:21123".into(),
            version: version.into(),
            hostname: "h".into(),
            labels: Default::default(),
            capacity: Some(NodeCapacity { cpu_millis: 1000, ..NodeCapacity::default() }),
            ttl_s,
        };
        let submitted = self.relay.submit(&call(), Command::Worker(WorkerCommand::Register(command))).await.unwrap();
        match submitted {
            Reply::Worker(WorkerReply::Registered { server_id, lease, .. }) => (server_id, lease),
            reply => panic!("{reply:?}"),
        }
    }

    async fn keep_alive(&self, server_id: i64, lease_id: i64, load: Option<LoadReport>) -> LeaseRenewal {
        self.relay.keep_alive(&call(), KeepAlive { server_id, lease_id, load }).await.unwrap()
    }

    async fn keyspace(&self, command: KeyspaceCommand) {
        self.submit(Command::Keyspace(command)).await;
    }

    async fn submit(&self, command: Command) {
        self.relay.submit(&call(), command).await.unwrap();
    }

    async fn put(&self, key: &str, value: &str) {
        let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
        self.keyspace(KeyspaceCommand::Put(PutKey { request: put.encode_to_vec() })).await;
    }

    fn key(&self, key: &str) -> Option<KeyValue> {
        keyspace::get(self.raft.view().unwrap().as_ref(), key.as_bytes()).unwrap()
    }

    fn session(&self, role: &str) -> Option<SessionValue> {
        let row = self.key(&format!("by-dev/meta/session/{role}"))?;
        Some(serde_json::from_slice(&row.value).unwrap())
    }

    async fn applied_index(&self) -> u64 {
        self.raft.read_barrier(std::time::Instant::now()).await.unwrap()
    }
}

fn load(load: f64) -> Option<LoadReport> {
    Some(LoadReport { used: None, load: Some(load) })
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_alives_write_no_raft_log_entry() {
    let fixture = fixture(PublishMode::Never).await;
    let (id, lease) = fixture.register("a", 3600).await;
    let before = fixture.applied_index().await;
    for number in 0..20_000_u32 {
        let renewed = fixture.keep_alive(id, lease, load(f64::from(number % 100) / 100.0)).await;
        assert_eq!(renewed, LeaseRenewal::Renewed { ttl_s: 3600 });
    }
    assert_eq!(fixture.applied_index().await, before);
    assert_eq!(fixture.loads.last_report(id).unwrap().load, load(0.99).unwrap(), "the last report counts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_silent_for_its_ttl_learns_that_it_is_dead() {
    let fixture = fixture(PublishMode::Never).await;
    let (id, lease) = fixture.register("a", 2).await;
    assert_eq!(fixture.keep_alive(id, lease, load(0.5)).await, LeaseRenewal::Renewed { ttl_s: 2 });
    fixture.wait_until("it is dead", |view| view.workers().unwrap().is_empty()).await;
    assert_eq!(fixture.keep_alive(id, lease, load(0.5)).await, LeaseRenewal::NotFound);
    fixture.wait_until("its load is forgotten", |_| fixture.loads.last_report(id).is_none()).await;
    let (second, _) = fixture.register("b", 60).await;
    assert_eq!(
        (second, fixture.keep_alive(second, lease, None).await),
        (2, LeaseRenewal::NotFound),
        "by a lease of another"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_key_was_deleted_is_dead_though_its_lease_is_not() {
    let fixture = fixture(PublishMode::Never).await;
    let (id, lease) = fixture.register("a", 60).await;
    let key = "by-dev/meta/session/streamingnode-1".into();
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    fixture.keyspace(KeyspaceCommand::DeleteRange(DeleteKeys { request: delete.encode_to_vec() })).await;
    assert!(keyspace::lease(fixture.raft.view().unwrap().as_ref(), lease).unwrap().is_some());
    assert_eq!(fixture.keep_alive(id, lease, load(0.5)).await, LeaseRenewal::NotFound);
    assert_eq!(fixture.loads.last_report(id), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_has_no_loads_until_workers_report_them() {
    let fixture = fixture(PublishMode::Never).await;
    let (id, lease) = fixture.register("a", 60).await;
    fixture.keep_alive(id, lease, load(0.5)).await;
    assert!(fixture.loads.last_report(id).is_some());
    fixture.raft.follow(2, None);
    fixture.wait_until("a deposed leader forgets", |_| fixture.loads.last_report(id).is_none()).await;
    fixture.clock.mark_verified(3);
    fixture.raft.lead(3);
    assert_eq!(fixture.keep_alive(id, lease, load(0.75)).await, LeaseRenewal::Renewed { ttl_s: 60 });
    fixture
        .wait_until("it is told", |view| {
            let worker = view.worker(id).unwrap().unwrap();
            fixture.loads.load(&worker) == Some(0.75)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_publishes_where_the_coordinator_is() {
    let fixture = fixture(PublishMode::Always).await;
    let address = |fixture: &Fixture, role| fixture.session(role).map(|session| session.address);
    for role in ["rootcoord", "datacoord", "querycoord", "mixcoord", "streamingcoord"] {
        fixture.wait_until(role, |_| address(&fixture, role).as_deref() == Some("10.0.0.9:22125")).await;
    }
    let session = fixture.session("mixcoord").unwrap();
    assert_eq!((session.server_id, session.exclusive, session.version.as_str()), (1, true, crate::MILVUS_VERSION));
    let row = fixture.key("by-dev/meta/session/mixcoord").unwrap();
    assert_eq!(row.lease, session.lease_id);
    assert_eq!(fixture.key("by-dev/meta/session/id").unwrap().value, b"2", "its server id is nobody else's");
    // The next leader, here the same node at another address.
    fixture.raft.follow(2, None);
    fixture.raft.members.lock()[0].internal = "10.0.0.7:22125".into();
    fixture.raft.members.lock()[1].internal = "10.0.0.9:22125".into();
    fixture.clock.mark_verified(3);
    fixture.raft.lead(3);
    fixture
        .wait_until("it is the leader's", |_| address(&fixture, "mixcoord").as_deref() == Some("10.0.0.7:22125"))
        .await;
    let next = fixture.session("mixcoord").unwrap();
    assert_eq!(next.server_id, 1, "the coordinator is the same one");
    assert_ne!(next.lease_id, session.lease_id);
}

/// The key space may belong to a user, or to another Milvus whose coordinators would find their keys taken.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_published_before_a_node_needs_it_or_where_another_milvus_keeps_its_catalogue() {
    let fixture = fixture(PublishMode::UnlessTaken).await;
    let publisher = |publish| {
        let lessor = Lessor::new(fixture.raft.clone(), Arc::new(SystemClock::default()));
        super::publish::Publisher::new(lessor, "by-dev", publish, None)
    };
    let wary = publisher(PublishMode::UnlessTaken);
    let bold = publisher(PublishMode::Always);
    let leader = Leader::new(Proposer::new(fixture.raft.clone(), fixture.clock.clone()), 1);
    let mut lease = None;
    wary.publish_or_renew(&leader, &mut lease).await;
    fixture.register_version("old", 60, "2.3.5").await;
    wary.publish_or_renew(&leader, &mut lease).await;
    assert_eq!((lease, fixture.session("mixcoord")), (None, None), "nobody needs a coordinator of ours");
    let catalogue = "by-dev/meta/root-coord/database/db-info/1";
    fixture.put(catalogue, "x").await;
    fixture.register_version("new", 60, "2.6.20").await;
    wary.publish_or_renew(&leader, &mut lease).await;
    assert_eq!((lease, fixture.session("mixcoord")), (None, None), "another Milvus lives here");
    bold.publish_or_renew(&leader, &mut lease).await;
    assert!(lease.is_some() && fixture.session("mixcoord").is_some(), "an operator knows better");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_auto_setting_is_switched_a_minute_after_the_last_older_node() {
    const KEY: &str = "by-dev/config/functionenablewritebeforematerialization";
    let fixture = fixture(PublishMode::Never).await;
    let mut wait = super::auto_setting::MaterializationGate::default();
    let began = tokio::time::Instant::now();
    let mut due = |s| {
        let now = began + std::time::Duration::from_secs(s);
        wait.poll(fixture.raft.view().unwrap().as_ref(), "by-dev", now).unwrap()
    };
    fixture.register_version("new", 60, "2.6.23").await;
    assert!(due(0).is_none());
    let (_, lease) = fixture.register_version("old", 60, "2.6.22").await;
    assert!(due(60).is_none());
    fixture.keyspace(KeyspaceCommand::RevokeLease(RevokeLease { id: lease })).await;
    assert!(due(70).is_none() && due(129).is_none());
    let overtaken = due(130).unwrap();
    fixture.put(KEY, "false").await;
    fixture.submit(overtaken.into()).await;
    assert!(due(140).is_none() && fixture.key(KEY).unwrap().value == b"false", "an operator's decision stays");
    fixture.put(KEY, "auto").await;
    assert!(due(150).is_none());
    fixture.submit(due(210).unwrap().into()).await;
    assert_eq!(fixture.key(KEY).unwrap().value, b"true");
}

#[tokio::test(start_paused = true)]
async fn older_nodes_get_no_work_while_the_auto_setting_is_on() {
    const KEY: &str = "by-dev/config/functionenablewritebeforematerialization";
    let fixture = fixture(PublishMode::Never).await;
    let is_draining = |view: &View<'_>, id| view.worker(id).unwrap().unwrap().draining;
    let (old, _) = fixture.register_version("old", 3600, "2.6.22").await;
    fixture.put(KEY, "true").await;
    fixture.wait_until("the older node is drained", |view| is_draining(view, old)).await;
    for (version, is_refused) in [("2.6.20", true), ("2.6.23", false), ("3.0.0", false)] {
        let (id, _) = fixture.register_version(version, 3600, version).await;
        assert_eq!(is_draining(&fixture.raft.view().unwrap(), id), is_refused, "{version}");
    }
    fixture.put(KEY, "false").await;
    fixture.wait_until("it gets work again", |view| !is_draining(view, old)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_are_told_the_lowest_supported_version() {
    let fixture = fixture(PublishMode::Never).await;
    let told =
        || VersionGate::from_config(&Default::default()).advertised_version(&fixture.raft.view().unwrap()).unwrap();
    assert_eq!(told(), crate::MILVUS_VERSION);
    for (version, expected) in [("3.0.8", "3.0.8"), ("2.6.22", "2.6.22"), ("2.5.9", "2.6.22"), ("2.6", "2.6.22")] {
        fixture.register_version(version, 60, version).await;
        assert_eq!(told(), expected, "{version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_registers_finds_the_coordinator_soon() {
    let fixture = fixture(PublishMode::UnlessTaken).await;
    fixture.register("a", 60).await;
    fixture.wait_until("the coordinator is published", |_| fixture.session("mixcoord").is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configured_ip_replaces_the_name_in_the_sessions() {
    let fixture = fixture(PublishMode::Never).await;
    fixture.raft.members.lock()[0].internal = "roost-0:22125".into();
    let leader = Leader::new(Proposer::new(fixture.raft.clone(), fixture.clock.clone()), 1);
    for (ip, address) in [("10.0.0.1", "10.0.0.1:22125"), ("fd00::1", "[fd00::1]:22125")] {
        let lessor = Lessor::new(fixture.raft.clone(), Arc::new(SystemClock::default()));
        let publisher = super::publish::Publisher::new(lessor, "by-dev", PublishMode::Always, ip.parse().ok());
        publisher.publish_or_renew(&leader, &mut None).await;
        assert_eq!(fixture.session("mixcoord").unwrap().address, address);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_coordinators_sessions_are_left_alone() {
    let fixture = fixture(PublishMode::Never).await;
    fixture.put("by-dev/meta/session/rootcoord", "{\"ServerID\":9,\"Address\":\"10.9.9.9:53100\"}").await;
    let leader = Leader::new(Proposer::new(fixture.raft.clone(), fixture.clock.clone()), 1);
    let lessor = Lessor::new(fixture.raft.clone(), Arc::new(SystemClock::default()));
    let publisher = super::publish::Publisher::new(lessor, "by-dev", PublishMode::Always, None);
    let mut lease = None;
    let before = fixture.applied_index().await;
    publisher.publish_or_renew(&leader, &mut lease).await;
    assert_eq!((lease, fixture.applied_index().await), (None, before), "nothing is written");
    assert_eq!(fixture.session("mixcoord"), None);
    // An unreadable session is not ours.
    fixture.put("by-dev/meta/session/rootcoord", "x").await;
    publisher.publish_or_renew(&leader, &mut lease).await;
    assert_eq!(
        (lease, fixture.key("by-dev/meta/session/rootcoord").unwrap().value.as_slice()),
        (None, b"x".as_slice())
    );
    let own = r#"{"ServerID":9,"Address":"10.0.0.8:22125","ServerLabels":{"ROOST_CLUSTER":"c"}}"#;
    fixture.put("by-dev/meta/session/rootcoord", own).await;
    publisher.publish_or_renew(&leader, &mut lease).await;
    let session = fixture.session("mixcoord").unwrap();
    assert_eq!((Some(session.lease_id), session.server_id), (lease, 9), "that was one of our own nodes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hub_sees_changes_made_before_its_task_runs() {
    let fixture = fixture(PublishMode::Never).await;
    let hub = WorkerWatchHub::new(fixture.raft.clone());
    let (_trigger, shutdown) = roost_platform::process::shutdown::channel();
    let following = hub.clone().follow(shutdown.clone());
    let mut watch = Box::pin(hub.watch(0, shutdown).unwrap());
    let first = watch.next().await.unwrap().unwrap();
    let (id, _) = fixture.register("a", 60).await;
    tokio::spawn(following);
    let told = tokio::time::timeout(Duration::from_secs(30), watch.next()).await.expect("it is woken");
    let told = told.unwrap().unwrap();
    assert_eq!((told.changed[0].server_id, told.revision > first.revision), (id, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_published_address_follows_a_leader_that_has_moved() {
    let fixture = fixture(PublishMode::Always).await;
    fixture.wait_until("the sessions are published", |_| fixture.session("mixcoord").is_some()).await;
    let before = fixture.session("mixcoord").unwrap();
    fixture.raft.members.lock()[0].internal = "10.0.0.7:22125".into();
    let folder = proxy::SessionPrefix::new("by-dev");
    assert!(!folder.has_another_coordinator(fixture.raft.view().unwrap().as_ref()).unwrap());
    fixture
        .wait_until("they name the new address", |_| fixture.session("mixcoord").unwrap().address == "10.0.0.7:22125")
        .await;
    assert_eq!(fixture.session("mixcoord").unwrap().server_id, before.server_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_unsupported_versions_are_named_and_drained() {
    const VERSIONS: [&str; 4] = ["2.6.10", "2.6.20", "3.0.0", "3.1.0"];
    for (yaml, named, drained) in [
        ("{}", [true, false, false, true], true),
        ("{newest_version: v2.6}", [true, false, true, true], true),
        ("{newest_version: v3.1}", [true, false, false, false], true),
        ("{refuse_unsupported_versions: false}", [true, false, false, true], false),
    ] {
        let settings: MilvusSettings = serde_yaml_ng::from_str(yaml).unwrap();
        let gate = VersionGate::from_config(&settings);
        let fixture = fixture_on(SoloRaftNode::new(), PublishMode::Never, settings).await;
        for (version, is_named) in VERSIONS.into_iter().zip(named) {
            let (id, _) = fixture.register_version(version, 60, version).await;
            // An operator cannot undo the drain by mistake.
            fixture.submit(Command::Worker(WorkerCommand::Drain(DrainWorker { id, draining: false }))).await;
            let worker = fixture.raft.view().unwrap().worker(id).unwrap().unwrap();
            assert_eq!(worker.draining, is_named && drained, "{yaml}, {version}");
            let complaint = gate.warning(&worker);
            assert_eq!(complaint.is_some(), is_named, "{yaml}, {version}");
            assert!(complaint.is_none_or(|text| text.contains(version) && text.contains("2.6.14 to")));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_served_versions_apply_to_nodes_that_are_already_there() {
    let fixture = fixture_on(SoloRaftNode::new(), PublishMode::Never, MilvusSettings::default()).await;
    let (id, _) = fixture.register_version("new", 60, "3.1.0").await;
    let is_draining = |view: &View<'_>| view.worker(id).unwrap().unwrap().draining;
    let mut changes = fixture.raft.changes();
    fixture
        .submit(Command::Worker(WorkerCommand::Configure(ConfigureWorkers { root: "by-dev".into(), served: None })))
        .await;
    let StateChange::Events(events) = changes.next().await else { panic!("events were missed") };
    assert!(events.contains(&roost_state_machine::state::Event::WorkerChanged { id }));
    fixture.wait_until("the leader's settings count again", is_draining).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wal_kind_of_the_first_streaming_nodes_is_pinned() {
    let fixture = fixture(PublishMode::Always).await;
    let first = "by-dev-rootcoord-dml_0";
    let second = "by-dev-rootcoord-dml_1";
    fixture
        .submit(Command::PChannel(PChannelCommand::Add(AddPChannels { names: vec![first.into(), second.into()] })))
        .await;
    let open = async |pchannel: &str, kind: WalName| {
        let mut value = Vec::new();
        prost::encoding::message::encode(1, &MessageId { id: "1".into(), wal_name: kind.into() }, &mut value);
        let key = format!("by-dev/meta/streamingnode-meta/wal/{pchannel}/consume-checkpoint").into_bytes();
        fixture
            .keyspace(KeyspaceCommand::Put(PutKey {
                request: PutRequest { key, value, ..PutRequest::default() }.encode_to_vec(),
            }))
            .await;
        wal_kind::find_mismatch(fixture.raft.view().unwrap().as_ref(), "by-dev").unwrap()
    };
    let change_to = |wal: &str| {
        let mut config = roost_config::Config::default();
        config.streaming.wal = wal.to_owned();
        wal_kind::check_unchanged(fixture.raft.view().unwrap().as_ref(), &config).unwrap()
    };
    assert!(change_to("kafka").is_none(), "no log was used yet");
    assert_eq!(open(first, WalName::WoodPecker).await, None);
    assert!(change_to("").is_none() && change_to("WoodPecker").is_none());
    let refusal = change_to("kafka").unwrap().reason;
    assert!(refusal.starts_with("mq.type is kafka, but this cluster's WAL is woodpecker"), "{refusal}");
    fixture.wait_until("mq.type is stored", |_| fixture.key("by-dev/config/mqtype").is_some()).await;
    let complaint = open(second, WalName::Kafka).await.unwrap();
    assert!(complaint.ends_with(&format!("{second} is in kafka, {first} is in woodpecker")), "{complaint}");
    assert_eq!(fixture.key("by-dev/config/mqtype").unwrap().value, b"woodpecker");
}
