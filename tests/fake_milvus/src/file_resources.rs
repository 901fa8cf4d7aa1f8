//! The file resources of a node of Milvus 3.0. It keeps only their names, and looks for their files if the store is a
//! folder.

use std::collections::BTreeSet;
use std::path::Path;

use parking_lot::Mutex;
use roost_core::pb::common;
use roost_core::pb::internal::SyncFileResourceRequest;
use roost_core::pb::query::AnalyzerInfo;
use roost_core::pb::schema::CollectionSchema;
use serde_json::Value;
use tonic::{Response, Status};

use super::component::{Answer, Component};
use super::reads::{Refusal, code, status};

/// The list that a node has got in this life.
#[derive(Default)]
pub struct FileResources(Mutex<SyncFileResourceRequest>);

impl FileResources {
    fn sync(&self, list: SyncFileResourceRequest) -> Result<(), Refusal> {
        let mut own = self.0.lock();
        if list.version <= own.version {
            return Ok(());
        }
        for new in list.resources.iter().filter(|new| !own.resources.contains(new)) {
            let file = Path::new(&new.path);
            if file.is_absolute() && !file.is_file() {
                return Err(Refusal(code::OTHER, format!("key not found[key={}]", new.path)));
            }
        }
        *own = list;
        Ok(())
    }

    /// Returns the ids of the resources that analyzers read, or why one cannot be created.
    pub fn resolve(&self, infos: &[AnalyzerInfo]) -> Result<Vec<i64>, String> {
        let mut ids = BTreeSet::new();
        for info in infos {
            let analyzer: Value = serde_json::from_str(&info.params).unwrap_or_default();
            let parts = analyzer["filter"].as_array().into_iter().flatten().chain([&analyzer["tokenizer"]]);
            let files = parts.filter_map(Value::as_object).flatten().filter(|(key, _)| key.ends_with("_file"));
            for (_, file) in files.filter(|(_, file)| file["type"] == "remote") {
                let own = self.0.lock();
                let (field, name) = (&info.field, file["resource_name"].as_str().unwrap_or_default());
                let why =
                    || format!("validate analyzer failed for field: {field}, error: file resource: {name} not found");
                ids.insert(own.resources.iter().find(|resource| resource.name == name).ok_or_else(why)?.id);
            }
        }
        Ok(ids.into_iter().collect())
    }

    /// Fails unless the node can create the analyzers of a collection.
    pub fn check(&self, schema: Option<&CollectionSchema>) -> Result<(), Refusal> {
        let own = self.0.lock();
        let mut needed = schema.into_iter().flat_map(|schema| &schema.file_resource_ids);
        match needed.find(|id| own.resources.iter().all(|resource| resource.id != **id)) {
            Some(id) => Err(Refusal(code::OTHER, format!("file resource {id} not found in local resource list"))),
            None => Ok(()),
        }
    }
}

impl Component {
    pub fn sync_resources(&self, list: SyncFileResourceRequest) -> Answer<common::Status> {
        if !self.node.is_3() {
            return Err(Status::unimplemented("unknown method SyncFileResource"));
        }
        Ok(Response::new(status(self.node.reads().file_resources.sync(list))))
    }
}
