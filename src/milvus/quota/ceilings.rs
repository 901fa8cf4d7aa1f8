//! The operators' API for ceilings: changes them, and shows the limits of a database beside what it uses.

use std::io;

use roost_cluster::call::Call;
use roost_cluster::call_error::CallError;
use roost_cluster::metastore::Metastore;
use roost_config::Config;
use roost_state_machine::error::Rejection;
use roost_state_machine::pb::access::{DatabaseLimits, Limit, ListCeilingsResponse, SetCeilingsRequest};
use roost_state_machine::pb::internal::RateType;
use roost_state_machine::pb::store;
use roost_state_machine::state::catalog::database::disk::database_bytes;
use roost_state_machine::state::catalog::name;
use roost_state_machine::state::serving::load::memory;
use roost_state_machine::state::{Ceiling, DdlLimits, SetCeilings, View, max_collections};

use super::disk;
use super::limits::{RateScope, rate_ceiling, rate_limit};

/// Must run on the leader.
pub async fn set(
    metastore: &Metastore,
    call: &Call,
    request: SetCeilingsRequest,
) -> Result<ListCeilingsResponse, CallError> {
    let command = to_command(request)?;
    let database = command.database.clone();
    metastore.propose(call, command).await?;
    list(metastore, call, database).await
}

fn to_command(request: SetCeilingsRequest) -> Result<SetCeilings, Rejection> {
    let SetCeilingsRequest { database, set, unset, resource_groups } = request;
    if database.is_empty() || set.len() + unset.len() + resource_groups.len() == 0 {
        return Err(Rejection::invalid("name a database, and a ceiling to set or to remove"));
    }
    let ceiling = |text: &str| {
        Ceiling::from_name(text)
            .ok_or_else(|| Rejection::invalid(format!("there is no ceiling {}", name::truncate(text))))
    };
    let mut resource_groups = Some(resource_groups).filter(|groups| !groups.is_empty());
    let mut amounts = Vec::new();
    for (text, amount) in &set {
        amounts.push((ceiling(text)?, Some(*amount)));
    }
    for text in &unset {
        let is_list = text == Ceiling::RESOURCE_GROUPS;
        if set.contains_key(text) || is_list && resource_groups.as_ref().is_some_and(|groups| !groups.is_empty()) {
            return Err(Rejection::invalid(format!("the ceiling {text} cannot be both set and removed")));
        }
        if is_list {
            resource_groups = Some(Vec::new());
        } else {
            amounts.push((ceiling(text)?, None));
        }
    }
    amounts.sort_unstable();
    amounts.dedup();
    Ok(SetCeilings { database, amounts, resource_groups })
}

/// An empty name means all databases that have a ceiling.
pub async fn list(metastore: &Metastore, call: &Call, database: String) -> Result<ListCeilingsResponse, CallError> {
    let config = metastore.config();
    let read = move |view: &View<'_>| {
        let rows = if database.is_empty() {
            Vec::from_iter(view.databases(None, usize::MAX)?.into_iter().filter(|row| row.ceilings.is_some()))
        } else {
            let missing = || Rejection::DatabaseNotFound {
                database: name::truncate(&database).to_owned(),
                detail: String::new(),
            };
            vec![view.database(&database)?.ok_or_else(missing)?]
        };
        let mut databases = Vec::new();
        for row in rows {
            let limits = Ceiling::ALL.into_iter().map(|ceiling| limit(view, &config, &row, ceiling));
            let limits = limits.collect::<io::Result<_>>()?;
            databases.push(DatabaseLimits { limits, resource_groups: row.own_groups().to_vec(), database: row.name });
        }
        Ok(ListCeilingsResponse { databases })
    };
    metastore.list(call, read).await
}

/// Returns one limit of a database. Rates and the disk quota do not hold while quotas are switched off.
pub fn limit(view: &View<'_>, config: &Config, row: &store::Database, ceiling: Ceiling) -> io::Result<Limit> {
    let quota = &config.quota;
    let rate = |kind| {
        let rate = rate_ceiling(row, kind).or_else(|| rate_limit(quota, kind, RateScope::Database));
        (rate.filter(|_| quota.enabled), None)
    };
    let (effective, used) = match ceiling {
        Ceiling::Insert => rate(RateType::DmlInsert),
        Ceiling::Delete => rate(RateType::DmlDelete),
        Ceiling::Search => rate(RateType::DqlSearch),
        Ceiling::Query => rate(RateType::DqlQuery),
        Ceiling::Ddl => rate(RateType::DdlCollection),
        Ceiling::Disk => {
            let bytes = disk::database_quota(&quota.protections, row);
            let holds = quota.enabled && quota.protections.disk.enabled && bytes.is_finite();
            (holds.then_some(bytes), Some(database_bytes(view.as_ref(), row.id)?))
        }
        Ceiling::Memory => {
            (row.ceiling(ceiling).map(|bytes| bytes as f64), Some(memory::database_bytes(view.as_ref(), row.id)?))
        }
        Ceiling::History => {
            let window_ms = row.ceiling(ceiling).unwrap_or(config.object_storage.gc_drop_tolerance_ms);
            (Some(window_ms as f64), None)
        }
        Ceiling::Collections => {
            // With a limit that is not a number, no collection can be created.
            let most = max_collections(row, &DdlLimits::from(&config.limits), view.rules()?).unwrap_or(0);
            (Some(most.max(0) as f64), Some(view.collection_count(row.id)?))
        }
    };
    Ok(Limit { name: ceiling.name().to_owned(), ceiling: row.ceiling(ceiling), effective, used })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(set: &[&str], unset: &[&str], groups: &[&str]) -> Result<SetCeilings, String> {
        let owned = |names: &[&str]| Vec::from_iter(names.iter().map(|name| (*name).to_owned()));
        let set = owned(set).into_iter().map(|name| (name, 5)).collect();
        let request =
            SetCeilingsRequest { database: "a".into(), set, unset: owned(unset), resource_groups: owned(groups) };
        to_command(request).map_err(|error| error.reason())
    }

    #[test]
    fn a_request_changes_only_what_it_names() {
        let changed = command(&["disk"], &["search", "search"], &[]).unwrap();
        assert_eq!(changed.amounts, [(Ceiling::Search, None), (Ceiling::Disk, Some(5))]);
        assert_eq!(changed.resource_groups, None);
        assert_eq!(command(&[], &["resource-groups"], &[]).unwrap().resource_groups, Some(Vec::new()));
        assert!(command(&["speed"], &[], &[]).unwrap_err().contains("no ceiling speed"));
        assert!(command(&["disk"], &["disk"], &[]).unwrap_err().contains("both"));
        assert!(command(&[], &["resource-groups"], &["g"]).unwrap_err().contains("both"));
        assert!(command(&[], &[], &[]).is_err());
    }
}
