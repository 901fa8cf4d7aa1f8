//! Migrates Milvus 3.0 file resources. They keep their ids, and their files are not moved.

use std::collections::BTreeSet;

use prost::Message;
use roost_state_machine::pb::internal::FileResourceInfo;
use roost_state_machine::pb::migration::record::Subject;
use roost_state_machine::state::View;
use roost_state_machine::state::catalog::file_resource::{self, MAX_FILE_RESOURCES};

use crate::{KvSink, MetaKv, MigrationReport, RecordSink, Result};

/// Followed by `<id>`.
pub(super) const PREFIX: &str = "root-coord/file_resource_info/";
/// The value is a decimal number.
pub(super) const VERSION: &str = "root-coord/file_resource_version";
const REPORT_LABEL: &str = "file resources";

pub(crate) fn import(meta: &MetaKv<'_>, records: &mut dyn RecordSink, report: &mut MigrationReport) -> Result<()> {
    let mut names = BTreeSet::new();
    for entry in meta.scan(PREFIX) {
        let entry = entry?;
        let resource: FileResourceInfo = entry.decode()?;
        if entry.ids()? != [resource.id] || !names.insert(resource.name.clone()) {
            return Err(entry.damaged("its value has a different id, or the name of another resource"));
        }
        if let Err(reason) = file_resource::validate(&resource.name, &resource.path) {
            report.refusals.add(format!("file resource {}: {reason}: add it under other names", resource.id));
        }
        records.add(Subject::FileResource(resource))?;
        report.count(REPORT_LABEL);
    }
    if names.len() > MAX_FILE_RESOURCES as usize {
        report.refusals.add(format!("remove all but {MAX_FILE_RESOURCES} of the {} file resources", names.len()));
    }
    Ok(())
}

pub(crate) fn export(view: &View<'_>, sink: &mut KvSink<'_>, report: &mut MigrationReport) -> Result<()> {
    let list = file_resource::list(view.as_ref())?;
    if list.resources.is_empty() {
        return Ok(());
    }
    for resource in list.resources {
        sink.put(&format!("{PREFIX}{}", resource.id), resource.encode_to_vec())?;
        report.count(REPORT_LABEL);
    }
    sink.put(VERSION, list.version.to_string().into_bytes())
}
