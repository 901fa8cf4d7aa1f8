//! Tests of the operator API over the life of a collection, starting with its first flush.

use std::collections::BTreeMap;

use prost::Message;
use roost_cluster::call_error::CallError;
use roost_cluster::client::data::{DescribeIndexRequest, Filter, ListCompactionsRequest, RunCompactionRequest};
use roost_config::Config;
use roost_raft::kv::Txn;
use roost_state_machine::pb::common::{SegmentLevel, SegmentState};
use roost_state_machine::pb::store::{self, TaskKind, WorkerRole};
use roost_state_machine::state::cluster::worker::RegisterWorker;
use roost_state_machine::state::cluster::worker::SetWorkerPrefix;
use roost_state_machine::state::data::garbage::{PauseGc, RequestGc};
use roost_state_machine::state::data::task::BeginCompaction;
use roost_state_machine::state::data::task::{AssignTask, CompactionSpec, FinishTask, SortedSegment, TaskOutput};
use roost_state_machine::state::testing::segments::{flushed, write};
use roost_state_machine::state::testing::{TS, TS_MS, World, alter, create_collection};
use roost_state_machine::state::{
    Command, CreateIndex, GarbageCommand, GarbageReply, IndexCommand, IndexReply, Reply, TaskCommand, TaskReply,
    WorkerCommand, WorkerReply,
};

use super::{compactions, garbage, indexes, page, segments};

struct Fixture {
    world: World,
    collection: store::Collection,
}

impl Fixture {
    fn new() -> Self {
        let mut world = World::default();
        let reply = world.run(Command::CreateCollection(create_collection("", "books")));
        let Reply::CollectionCreated { collection_id, .. } = reply else { panic!("{reply:?}") };
        let collection = world.view().collection_by_id(collection_id).unwrap().unwrap();
        Fixture { world, collection }
    }

    /// Writes a flushed segment, modified by `change`.
    fn flush(&mut self, id: i64, change: impl FnOnce(&mut store::Segment)) {
        let (mut segment, files) = flushed(id, &self.collection, 2000);
        change(&mut segment);
        let rows = {
            let mut txn = Txn::new(&self.world.tables);
            write(&mut txn, &segment, &files);
            txn.into_rows()
        };
        self.world.tables.commit(rows);
    }

    fn data_node(&mut self) -> store::Worker {
        self.world.run(Command::Worker(WorkerCommand::SetPrefix(SetWorkerPrefix { root: "by-dev".into() })));
        let register = RegisterWorker {
            request: vec![1],
            role: WorkerRole::DataNode.into(),
            address: "node:1".into(),
            version: "2.6.20".into(),
            hostname: String::new(),
            labels: BTreeMap::new(),
            capacity: None,
            ttl_s: 60,
        };
        let reply = self.world.run(Command::Worker(WorkerCommand::Register(register)));
        let Reply::Worker(WorkerReply::Registered { server_id, .. }) = reply else { panic!("{reply:?}") };
        self.world.view().worker_with_role(server_id, WorkerRole::DataNode).unwrap().unwrap()
    }

    fn index(&mut self) -> i64 {
        let pairs = [("index_type", "HNSW"), ("metric_type", "L2")];
        let command = CreateIndex {
            collection_id: self.collection.id,
            field_id: 101,
            name: "v".into(),
            default_name: String::new(),
            type_params: vec![("dim".into(), "8".into())],
            index_params: pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec(),
            user_params: Vec::new(),
            is_auto: false,
            metric_is_default: false,
            ts: TS,
        };
        match self.world.run(Command::Index(IndexCommand::Create(command))) {
            Reply::Index(IndexReply::Created { index_id, .. }) => index_id,
            reply => panic!("{reply:?}"),
        }
    }

    fn run_task(&mut self, command: TaskCommand) -> TaskReply {
        match self.world.run(Command::Task(command)) {
            Reply::Task(reply) => reply,
            reply => panic!("{reply:?}"),
        }
    }

    /// Returns a segment's causes as strings.
    fn causes(&self, id: i64) -> Vec<String> {
        let found = segments::describe(&self.world.tables, &Config::default(), id).unwrap();
        found.causes.into_iter().map(|cause| format!("{}: {}", cause.lacks, cause.text)).collect()
    }

    /// Returns the ids of all segments that a filter selects, read in pages of this size.
    fn list_ids(&self, filter: &Filter, limit: u32) -> Vec<i64> {
        let mut filter = Filter { limit, ..filter.clone() };
        let mut ids = Vec::new();
        loop {
            let page = segments::list(&self.world.tables, &filter).unwrap();
            assert!(page.segments.len() <= limit as usize);
            ids.extend(page.segments.iter().map(|segment| segment.id));
            if page.next.is_empty() {
                return ids;
            }
            filter.after = page.next;
        }
    }
}

fn books_filter() -> Filter {
    Filter { collection: "books".into(), ..Filter::default() }
}

fn error_message<T: std::fmt::Debug>(result: Result<T, CallError>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn a_segment_explains_itself_until_it_is_replaced() {
    let mut site = Fixture::new();
    site.flush(5000, |_| {});
    let no_node = "no data node is registered, so start one";
    let expected = [
        format!("indexed: it must be sorted first: {no_node}"),
        "merged: only sorted segments are merged".to_owned(),
        format!("visible: searches read its rows from the WAL until it is sorted: {no_node}"),
        "visible: its collection is not loaded".to_owned(),
        "deleted: it is in use".to_owned(),
    ];
    assert_eq!(site.causes(5000), expected);

    let node = site.data_node();
    assert!(site.causes(5000)[0].contains("it waits for a free slot"), "{:?}", site.causes(5000));
    let (_, task) = site.world.view().tasks().queue(None, 9).unwrap()[0];
    let assign = AssignTask { id: task, node: node.id, node_revision: node.created_revision, log_id_count: 100 };
    assert_eq!(site.run_task(TaskCommand::Assign(assign)), TaskReply::Assigned { attempt: 1 });
    let running = format!("data node {} works on it, in attempt 1", node.id);
    assert!(site.causes(5000)[0].ends_with(&running), "{:?}", site.causes(5000));

    let files = flushed(0, &site.collection, 2000).1.encode_to_vec();
    let sorted = SortedSegment { rows: 2000, storage_version: 2, manifest_path: String::new(), files };
    let finish = FinishTask { id: task, attempt: 1, output: TaskOutput::Sorted(sorted) };
    assert_eq!(site.run_task(TaskCommand::Finish(finish)), TaskReply::Done);
    let new = task + 1;
    let expected = [
        format!("visible: it was dropped, because its rows are now in: {new}"),
        "deleted: dropped segments are kept for some time, this one for 1440 more minutes".to_owned(),
    ];
    assert_eq!(site.causes(5000), expected);
    let expected = [
        "indexed: the vector field vector has no index, so create one",
        "merged: only indexed segments are merged",
        "visible: its collection is not loaded",
        "deleted: it is in use",
    ];
    assert_eq!(site.causes(new), expected);
    let mut config = Config::default();
    let merged = |config: &Config| segments::describe(&site.world.tables, config, new).unwrap().causes.remove(1).text;
    config.compaction.automatic = false;
    assert!(merged(&config).contains("`compaction.automatic`"), "{}", merged(&config));
    config.compaction.enabled = false;
    assert!(merged(&config).contains("`compaction.enabled`"), "{}", merged(&config));
    let missing = segments::describe(&site.world.tables, &Config::default(), 1);
    assert!(error_message(missing).contains("segment not found"));
}

#[test]
fn a_clustered_segment_names_the_command_that_rewrites_it() {
    let mut site = Fixture::new();
    site.index();
    site.flush(5000, |segment| {
        *segment = store::Segment { sorted: true, invisible: false, rows: 10, ..segment.clone() };
        segment.set_level(SegmentLevel::L2);
    });
    let merged = |site: &Fixture| site.causes(5000).into_iter().find(|cause| cause.starts_with("merged")).unwrap();
    assert!(merged(&site).ends_with("`roostctl compaction run --cluster` rewrites it now"), "{}", merged(&site));
    site.world.run_at(TS_MS + 60_000, None, alter("books", &[("collection.ttl.seconds", "1")], &[]));
    let expected =
        "merged: many of its rows have expired, and it waits for its turn; `roostctl compaction run` rewrites it now";
    assert_eq!(merged(&site), expected);
}

#[test]
fn every_filter_selects_the_same_segments_in_any_page_size() {
    let mut site = Fixture::new();
    for id in 5000..5012 {
        site.flush(id, |segment| {
            segment.partition_id = 7 + id % 2;
            segment.set_state(if id % 3 == 0 { SegmentState::Growing } else { SegmentState::Flushed });
        });
    }
    let of =
        |partition: &str, state: &str| Filter { partition: partition.into(), state: state.into(), ..books_filter() };
    let by_id = Filter { state: "growing".into(), ..Filter::default() };
    for (filter, expected) in [
        (Filter::default(), (5000..5012).collect::<Vec<i64>>()),
        (by_id, vec![5001, 5004, 5007, 5010]),
        (of("", "growing"), vec![5001, 5004, 5007, 5010]),
        (of("", "dropped"), vec![]),
        (of("8", ""), vec![5001, 5003, 5005, 5007, 5009, 5011]),
        (of("8", "growing"), vec![5001, 5007]),
    ] {
        for limit in [1, 2, 5, 100] {
            assert_eq!(site.list_ids(&filter, limit), expected, "{filter:?}");
        }
    }
    let id = Filter { collection: site.collection.id.to_string(), ..Filter::default() };
    assert_eq!(site.list_ids(&id, 100), site.list_ids(&books_filter(), 3), "by partition");
    let list = |filter: Filter| error_message(segments::list(&site.world.tables, &filter));
    assert!(list(of("", "lost")).contains("not lost"));
    assert!(list(Filter { after: "x".into(), ..books_filter() }).contains("invalid cursor: x"));
    assert!(list(Filter { partition: "8".into(), ..Filter::default() }).contains("name of its collection"));
    assert!(list(Filter { collection: "films".into(), ..Filter::default() }).contains("films"));
}

#[test]
fn a_call_reads_a_limited_number_of_rows() {
    const SEGMENT_COUNT: i64 = 25_000;
    let keys = |after: Option<page::Cursor>, limit: usize| {
        let from = after.map_or(0, |(_, id)| id + 1);
        Ok((from..SEGMENT_COUNT).take(limit).map(|id| (0, id)).collect())
    };
    let mut filter = Filter::default();
    let mut calls = 0;
    let mut found = Vec::new();
    loop {
        let mut read = 0;
        let show = |(_, id)| {
            read += 1;
            Ok((id == SEGMENT_COUNT - 1).then_some(id))
        };
        let page = page::read(&filter, keys, show).unwrap();
        assert!(read <= 10_000);
        calls += 1;
        filter.after = page.next_token();
        found.extend(page.rows);
        if filter.after.is_empty() {
            break;
        }
    }
    assert_eq!((calls, found), (3, vec![SEGMENT_COUNT - 1]));
}

#[test]
fn segments_without_an_index_are_grouped_by_cause() {
    let mut site = Fixture::new();
    let id = site.index();
    for segment in 5000..5003 {
        site.flush(segment, |_| {});
    }
    let request =
        |index: &str| DescribeIndexRequest { collection: "books".into(), index: index.into(), ..Default::default() };
    let found = indexes::describe(&site.world.tables, &request("v")).unwrap();
    assert_eq!(indexes::describe(&site.world.tables, &request(&id.to_string())).unwrap(), found);
    let [cause] = &found.causes[..] else { panic!("{found:?}") };
    assert_eq!((cause.segments, cause.example, found.partial), (3, 5000, false));
    assert!(cause.text.starts_with("it must be sorted first"), "{}", cause.text);
    let line = found.index.unwrap();
    assert_eq!((line.state.as_str(), line.segments, line.indexed_segments), ("building", 3, 0));
    assert_eq!((line.collection.as_str(), line.r#type.as_str()), ("books", "HNSW"));
    let list_ids = |state: &str| {
        let filter = Filter { state: state.into(), ..books_filter() };
        indexes::list(&site.world.tables, &filter).unwrap().indexes
    };
    assert_eq!((list_ids("building"), list_ids("finished")), (vec![line], vec![]));
    assert!(error_message(indexes::describe(&site.world.tables, &request("w"))).contains('w'));
}

#[test]
fn a_requested_compaction_is_listed_with_its_parts() {
    let mut site = Fixture::new();
    for id in [5000, 5001] {
        site.flush(id, |segment| (segment.sorted, segment.invisible) = (true, false));
    }
    let order = CompactionSpec {
        kind: TaskKind::Merge.into(),
        collection_id: site.collection.id,
        partition_id: 7,
        vchannel: site.collection.vchannels[0].clone(),
        inputs: vec![5000, 5001],
        max_bytes: 1 << 30,
        request: 0,
    };
    let begin = TaskCommand::BeginCompaction(BeginCompaction { collection_id: site.collection.id, plans: vec![order] });
    let reply = site.run_task(begin);
    let TaskReply::Begun { id, tasks } = &reply else { panic!("{reply:?}") };
    let list = |filter: Filter, requested| {
        let request = ListCompactionsRequest { filter: Some(filter), requested };
        compactions::list(&site.world.tables, &request).unwrap().compactions
    };
    let [waiting] = &list(books_filter(), false)[..] else { panic!("{:?}", list(books_filter(), false)) };
    assert_eq!((waiting.id, waiting.kind.as_str(), waiting.state.as_str()), (tasks[0], "merge", "waiting"));
    assert_eq!((waiting.request, &waiting.sources[..]), (*id, &[5000, 5001][..]));
    assert_eq!(list(Filter::default(), false), list(books_filter(), false));
    assert!(list(Filter { state: "running".into(), ..books_filter() }, false).is_empty());
    let requests = list(books_filter(), true);
    assert_eq!((requests[0].id, requests[0].kind.as_str(), requests[0].state.as_str()), (*id, "request", "running"));

    let request = compactions::describe(&site.world.tables, *id).unwrap();
    assert_eq!((request.compaction.as_ref(), &request.parts[..]), (requests.first(), &[waiting.clone()][..]));
    let part = compactions::describe(&site.world.tables, tasks[0]).unwrap();
    assert_eq!(part.waits_for, "no data node is registered, so start one");
    let merged = format!("merged: compaction {} will replace it: {}", tasks[0], part.waits_for);
    assert!(site.causes(5000).contains(&merged), "{:?}", site.causes(5000));

    let run = |collection: &str, kind: &str| {
        let request = RunCompactionRequest { collection: collection.into(), kind: kind.into(), ..Default::default() };
        compactions::to_manual_request(&site.world.tables, &request)
    };
    let order = run("books", "deletes").unwrap();
    assert_eq!((order.collection_id, order.l0_compaction), (site.collection.id, true));
    assert!(error_message(run("books", "x")).contains('x'));
    assert!(error_message(run("77", "")).contains("77"), "nothing is compacted in a collection that does not exist");
    let zero = RunCompactionRequest { collection: "books".into(), partition: "0".into(), ..Default::default() };
    assert!(
        error_message(compactions::to_manual_request(&site.world.tables, &zero)).contains("partition=0"),
        "0 would mean all"
    );
    let ended = Filter { state: "completed".into(), ..books_filter() };
    let ended = ListCompactionsRequest { filter: Some(ended), requested: false };
    assert!(error_message(compactions::list(&site.world.tables, &ended)).contains("not completed"));
}

#[test]
fn a_dry_run_and_a_pause_are_listed() {
    let mut site = Fixture::new();
    let reply = site.world.run(Command::Garbage(GarbageCommand::Request(RequestGc { dry: true })));
    let Reply::Garbage(GarbageReply::Requested { run }) = reply else { panic!("{reply:?}") };
    let collection_id = site.collection.id;
    let ticket = "backup".to_owned();
    let pause = GarbageCommand::Pause(PauseGc { collection_id, ticket: ticket.clone(), for_ms: 90_000 });
    site.world.run(Command::Garbage(pause));
    let found = garbage::list(&site.world.tables).unwrap();
    assert_eq!((found.runs[0].id, found.runs[0].dry, found.runs[0].state.as_str()), (run, true, "pending"));
    assert_eq!((found.pauses[0].collection_id, &found.pauses[0].ticket), (collection_id, &ticket));
    assert_eq!(garbage::describe(&site.world.tables, run).unwrap(), found.runs[0]);
    assert!(error_message(garbage::describe(&site.world.tables, run + 1)).contains("does not exist"));

    site.flush(5000, |segment| segment.set_state(SegmentState::Dropped));
    let paused = "deleted: garbage collection is paused for 2 more minutes (ticket \"backup\")".to_owned();
    assert!(site.causes(5000).contains(&paused), "{:?}", site.causes(5000));
}
