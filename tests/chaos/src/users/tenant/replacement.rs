//! A tenant replaces its vector index, as an SDK does. Its queries go on meanwhile, and the model judges them as ever.

use std::rc::Rc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use roost_state_machine::pb::common::{IndexState, KeyValuePair};
use roost_state_machine::pb::milvus::milvus_service_client::MilvusServiceClient as Milvus;
use roost_state_machine::pb::milvus::{CreateIndexRequest, DescribeIndexRequest, DropIndexRequest};

use super::{Collection, Tenant};
use crate::history::Work;
use crate::plan::logarithmic;
use crate::support::client::new_index;
use crate::users::session::{Outcome, call, unless, until};

const SUCCESSOR: &str = "vector:replacement";
const NOT_FOUND: &str = "index not found";
/// The index has just been dropped, an earlier replacement still runs, or a replica has a single query node.
const REFUSALS: [&str; 3] = [NOT_FOUND, "is being replaced", "no second query node"];

impl Tenant {
    pub(super) async fn replace_index(self: &Rc<Self>, collection: &Rc<Collection>) {
        let index_type = *["HNSW", "IVF_SQ8", "IVF_FLAT", "FLAT"].choose(&mut rand::rng()).unwrap();
        let params = [("index_type", index_type), ("replace", "true")];
        let extra_params = params.map(|(key, value)| KeyValuePair { key: key.into(), value: value.into() }).into();
        let request = CreateIndexRequest { db_name: self.db(), extra_params, ..new_index(&collection.name()) };
        let begin = async || unless(&REFUSALS, call!(self.catalog, Milvus::create_index, request.clone()));
        if !self.change(collection.goal("a replacement of its index begins", Work::Catalog), &[], begin).await {
            return;
        }
        if rand::random_bool(0.3) {
            let seconds = logarithmic(&mut rand::rng(), 0.05, 10.0);
            tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            let cancel = async || self.cancel_replacement(collection).await;
            self.change(collection.goal("the replacement is cancelled", Work::Catalog), &[], cancel).await;
            return;
        }
        // The builds need data nodes, and the switch needs query nodes too.
        for (goal, work) in [("its new index is built", Work::Task), ("its index is replaced", Work::Serving)] {
            let attempt = async || self.await_replacement(collection, work == Work::Task).await;
            self.change(collection.goal(goal, work), &[], attempt).await;
        }
    }

    async fn await_replacement(&self, collection: &Collection, is_build_enough: bool) -> Outcome<()> {
        let request = DescribeIndexRequest {
            db_name: self.db(),
            collection_name: collection.name(),
            index_name: SUCCESSOR.to_owned(),
            ..Default::default()
        };
        let described = call!(self.catalog, Milvus::describe_index, request);
        let Ok(described) = described else { return unless(&[NOT_FOUND], described) };
        let index = described.index_descriptions.into_iter().next().unwrap_or_default();
        if index.state() == IndexState::Failed || index.index_state_fail_reason.contains("no other query node") {
            return self.cancel_replacement(collection).await;
        }
        until(is_build_enough && index.indexed_rows == index.total_rows, index)
    }

    async fn cancel_replacement(&self, collection: &Collection) -> Outcome<()> {
        let index_name = SUCCESSOR.to_owned();
        let request = DropIndexRequest {
            db_name: self.db(),
            collection_name: collection.name(),
            index_name,
            ..Default::default()
        };
        call!(self.catalog, Milvus::drop_index, request).map(drop)
    }
}
