//! File resources keep their ids. Their files stay where they are.

use std::collections::BTreeSet;

use prost::Message;
use roost_core::pb::internal::FileResourceInfo;
use roost_core::pb::migration::record::Subject;
use roost_core::state::View;
use roost_core::state::file_resource::{self, MAX_FILE_RESOURCES};

use crate::{Meta, Records, Report, Result, Target};

/// `<id>`.
pub(super) const FOLDER: &str = "root-coord/file_resource_info/";
/// A number in decimal digits.
pub(super) const VERSION: &str = "root-coord/file_resource_version";
const COUNTED: &str = "file resources";

pub(crate) fn import(meta: &Meta<'_>, records: &mut dyn Records, report: &mut Report) -> Result<()> {
    let mut names = BTreeSet::new();
    for entry in meta.scan(FOLDER) {
        let entry = entry?;
        let resource: FileResourceInfo = entry.decode()?;
        if entry.ids()? != [resource.id] || !names.insert(resource.name.clone()) {
            return Err(entry.damaged("its value has another id, or the name of another resource"));
        }
        if let Err(why) = file_resource::check(&resource.name, &resource.path) {
            report.refusals.add(format!("file resource {}: {why}: add it under other names", resource.id));
        }
        records.add(Subject::FileResource(resource))?;
        report.count(COUNTED);
    }
    if names.len() > MAX_FILE_RESOURCES as usize {
        report.refusals.add(format!("remove all but {MAX_FILE_RESOURCES} of the {} file resources", names.len()));
    }
    Ok(())
}

pub(crate) fn export(view: &View<'_>, target: &mut Target<'_>, report: &mut Report) -> Result<()> {
    let list = file_resource::list(view.as_ref())?;
    if list.resources.is_empty() {
        return Ok(());
    }
    for resource in list.resources {
        target.put(&format!("{FOLDER}{}", resource.id), resource.encode_to_vec())?;
        report.count(COUNTED);
    }
    target.put(VERSION, list.version.to_string().into_bytes())
}
