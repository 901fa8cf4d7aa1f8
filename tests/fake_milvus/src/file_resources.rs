//! The file resources of a Milvus 3.0 node. The simulated node keeps only their names, and checks that their files
//! exist if the object store is a local directory.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;
use roost_state_machine::pb::common;
use roost_state_machine::pb::internal::SyncFileResourceRequest;
use roost_state_machine::pb::query::AnalyzerInfo;
use roost_state_machine::pb::schema::CollectionSchema;
use serde_json::Value;
use tonic::{Response, Status};

use super::component::{NodeService, RpcResult};
use super::query_state::{MilvusError, code, to_status};

/// The latest resource list that the node has received since it started.
#[derive(Default)]
pub struct FileResources(Mutex<SyncFileResourceRequest>);

impl FileResources {
    fn sync(&self, list: SyncFileResourceRequest) -> Result<(), MilvusError> {
        let mut current = self.0.lock();
        if list.version <= current.version {
            return Ok(());
        }
        for new in list.resources.iter().filter(|new| !current.resources.contains(new)) {
            let file = Path::new(&new.path);
            if file.is_absolute() && !file.is_file() {
                return Err(MilvusError(code::INTERNAL, format!("key not found[key={}]", new.path)));
            }
        }
        *current = list;
        Ok(())
    }

    /// Returns the ids of the resources that the analyzers use. Fails if a resource is missing.
    pub fn resolve(&self, infos: &[AnalyzerInfo]) -> Result<Vec<i64>, String> {
        let mut ids = BTreeSet::new();
        for info in infos {
            let analyzer: Value = serde_json::from_str(&info.params).unwrap_or_default();
            let parts = analyzer["filter"].as_array().into_iter().flatten().chain([&analyzer["tokenizer"]]);
            let files = parts.filter_map(Value::as_object).flatten().filter(|(key, _)| key.ends_with("_file"));
            for (_, file) in files.filter(|(_, file)| file["type"] == "remote") {
                let current = self.0.lock();
                let field = &info.field;
                let name = file["resource_name"].as_str().unwrap_or_default();
                let reason =
                    || format!("validate analyzer failed for field: {field}, error: file resource: {name} not found");
                ids.insert(current.resources.iter().find(|resource| resource.name == name).ok_or_else(reason)?.id);
            }
        }
        Ok(ids.into_iter().collect())
    }

    /// Fails unless the node can create the analyzers of a collection.
    pub fn check(&self, schema: Option<&CollectionSchema>) -> Result<(), MilvusError> {
        let current = self.0.lock();
        let mut required = schema.into_iter().flat_map(|schema| &schema.file_resource_ids);
        match required.find(|id| current.resources.iter().all(|resource| resource.id != **id)) {
            Some(id) => {
                Err(MilvusError(code::INTERNAL, format!("file resource {id} not found in local resource list")))
            }
            None => Ok(()),
        }
    }
}

impl NodeService {
    pub fn sync_resources(&self, list: SyncFileResourceRequest) -> RpcResult<common::Status> {
        if !self.node.is_v3() {
            return Err(Status::unimplemented("unknown method SyncFileResource"));
        }
        Ok(Response::new(to_status(self.node.query_state().file_resources.sync(list))))
    }
}
