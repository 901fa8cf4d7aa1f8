//! What a tenant does to a collection that query nodes must follow: loads, indexes, partitions and truncations.

use std::rc::Rc;

use roost_state_machine::pb::common::{IndexState, KeyValuePair, LoadState};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::*;

use super::{Collection, Tenant, any_present, count_present};
use crate::history::{Answer, Change, Id, Object, Request, Work};
use crate::plan::{Action, logarithmic};
use crate::support::client::new_index;
use crate::users::session::{Outcome, call, unless, until};
use crate::users::{read, write};

const PARTITIONS_MAX: usize = 4;

pub fn partition_name(partition: Id) -> String {
    if partition == 0 { "_default".to_owned() } else { format!("p{partition}") }
}

impl Tenant {
    /// Loads the collection unless it is loaded, and waits for that.
    pub(super) async fn load(self: &Rc<Self>, collection: &Rc<Collection>) {
        let mut is_loaded = false;
        let look = async || {
            self.look_at_partitions(collection).await?;
            is_loaded = self.load_state(collection).await? == LoadState::Loaded;
            Ok(())
        };
        if !self.change(collection.goal("its load is shown", Work::Serving), &[], look).await || is_loaded {
            return;
        }
        let mut is_requested = false;
        let attempt = async || {
            if !is_requested {
                let index = CreateIndexRequest { db_name: self.db(), ..new_index(&collection.name()) };
                // The index may have been replaced.
                unless(&["at most one distinct index"], call!(self.catalog, Milvus::create_index, index))?;
                let replica_number = rand::random_range(1..=2);
                call!(
                    self.catalog,
                    Milvus::load_collection,
                    LoadCollectionRequest { db_name: self.db(), collection_name: collection.name(), replica_number }
                )?;
            }
            let state = self.load_state(collection).await?;
            // A load that has timed out stays as it is until the next request.
            is_requested = rand::random_bool(0.9) && state == LoadState::Loading;
            until(state == LoadState::Loaded, state)
        };
        let changes = [write(Object::Load(collection.number), Some(0))];
        self.change(collection.goal("it is loaded", Work::Serving), &changes, attempt).await;
    }

    async fn load_state(&self, collection: &Collection) -> Outcome<LoadState> {
        let request =
            GetLoadStateRequest { db_name: self.db(), collection_name: collection.name(), ..Default::default() };
        let state = async { Ok(call!(self.catalog, Milvus::get_load_state, request)?.state()) };
        let answer = |state: &LoadState| match state {
            LoadState::Loaded => Answer::Existed,
            LoadState::NotLoad => Answer::Found(None),
            _ => Answer::Unknown,
        };
        self.user.record(read(Object::Load(collection.number)), state, answer).await
    }

    /// Releases the collection and loads it again, perhaps with a new index.
    pub(super) async fn reload(self: &Rc<Self>, collection: &Rc<Collection>, drops_index: bool) {
        collection.stop("load");
        let attempt = async || {
            call!(
                self.catalog,
                Milvus::release_collection,
                ReleaseCollectionRequest { db_name: self.db(), collection_name: collection.name() }
            )?;
            if drops_index {
                let index_name = "vector".to_owned();
                call!(
                    self.catalog,
                    Milvus::drop_index,
                    DropIndexRequest { db_name: self.db(), collection_name: collection.name(), index_name }
                )?;
            }
            Ok(())
        };
        let changes = [write(Object::Load(collection.number), None)];
        self.change(collection.goal("it is released", Work::Serving), &changes, attempt).await;
        self.aside(collection, "load", Tenant::load);
    }

    pub(super) async fn await_indexes(&self, collection: &Collection) {
        let attempt = async || {
            let request =
                DescribeIndexRequest { db_name: self.db(), collection_name: collection.name(), ..Default::default() };
            let indexes = call!(self.catalog, Milvus::describe_index, request)?.index_descriptions;
            let are_built = indexes.iter().all(|index| index.state() == IndexState::Finished);
            if !are_built && self.user.plan.does.contains(&Action::TwoPhaseImport) {
                self.abort_undecided_imports(collection).await?;
            }
            until(are_built, indexes)
        };
        self.change(collection.goal("its indexes are built", Work::Task), &[], attempt).await;
    }

    pub(super) async fn release_when_idle(&self, collection: &Collection) {
        let seconds = logarithmic(&mut rand::rng(), 1.0, 100.0) as u32;
        let properties =
            vec![KeyValuePair { key: "collection.idle_release.seconds".into(), value: seconds.to_string() }];
        let request = AlterCollectionRequest {
            db_name: self.db(),
            collection_name: collection.name(),
            properties,
            ..Default::default()
        };
        let attempt = async || call!(self.catalog, Milvus::alter_collection, request.clone()).map(drop);
        self.change(collection.goal("it gets an idle timeout", Work::Catalog), &[], attempt).await;
    }

    pub(super) async fn look_at_partitions(&self, collection: &Collection) -> Outcome<()> {
        let known = Vec::from_iter(collection.partitions.borrow().keys().copied());
        let objects =
            Vec::from_iter(known.iter().map(|id| (Object::Partition(collection.number, *id), partition_name(*id))));
        let request =
            ShowPartitionsRequest { db_name: self.db(), collection_name: collection.name(), ..Default::default() };
        let list = async { Ok(call!(self.catalog, Milvus::show_partitions, request)?.partition_names) };
        let found = self.find(&objects, list).await?;
        collection.partitions.borrow_mut().extend(known.into_iter().zip(found));
        Ok(())
    }

    /// As those do who keep a partition for each day.
    pub(super) async fn rotate_partitions(self: &Rc<Self>, collection: &Rc<Collection>) {
        if count_present(&collection.partitions) < rand::random_range(1..PARTITIONS_MAX) {
            return self.add_partition(collection).await;
        }
        self.drop_partition(collection).await;
        self.glance_at(collection).await;
    }

    pub(super) async fn add_partition(&self, collection: &Collection) {
        if count_present(&collection.partitions) >= PARTITIONS_MAX {
            return;
        }
        let partition = self.user.history.next_id();
        collection.partitions.borrow_mut().insert(partition, false);
        let request = CreatePartitionRequest {
            db_name: self.db(),
            collection_name: collection.name(),
            partition_name: partition_name(partition),
            ..Default::default()
        };
        let attempt = async || call!(self.catalog, Milvus::create_partition, request.clone()).map(drop);
        let changes = [write(Object::Partition(collection.number, partition), Some(0))];
        self.change(collection.goal("a partition is created", Work::Serving), &changes, attempt).await;
        let _ = self.look_at_partitions(collection).await;
    }

    /// Its rows may be missing from the release on. Its writer goes on until it is dropped.
    pub(super) async fn drop_partition(&self, collection: &Collection) {
        let Some(partition) = any_present(&collection.partitions) else { return };
        let names = (self.db(), collection.name(), partition_name(partition));
        let attempt = async || {
            let (db_name, collection_name, partition_name) = names.clone();
            let partition_names = vec![partition_name];
            let release = call!(
                self.catalog,
                Milvus::release_partitions,
                ReleasePartitionsRequest { db_name, collection_name, partition_names }
            );
            let (db_name, collection_name, partition_name) = names.clone();
            let drop = call!(
                self.catalog,
                Milvus::drop_partition,
                DropPartitionRequest { db_name, collection_name, partition_name }
            );
            drop.map(|_| ()).or_else(|failure| unless(&["partition not found"], release).and(Err(failure)))
        };
        let changes = [
            write(Object::Partition(collection.number, partition), None),
            Request::Change(collection.number, Change::DropPartition(partition)),
        ];
        self.change(collection.goal("a partition is dropped", Work::Serving), &changes, attempt).await;
        collection.partitions.borrow_mut().insert(partition, false);
    }

    pub(super) async fn truncate(&self, collection: &Collection) {
        let request =
            TruncateCollectionRequest { db_name: self.db(), collection_name: collection.name(), ..Default::default() };
        let attempt = async || call!(self.catalog, Milvus::truncate_collection, request.clone()).map(drop);
        let changes = [Request::Change(collection.number, Change::Truncate)];
        self.change(collection.goal("it is truncated", Work::Serving), &changes, attempt).await;
    }
}
