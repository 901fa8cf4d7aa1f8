//! Changes the ceilings of a database.

use std::collections::BTreeSet;
use std::fmt;

use roost_machine::kv::Txn;
use serde::{Deserialize, Serialize};

use super::{Ceiling, find};
use crate::error::Rejection;
use crate::pb::store;
use crate::state::catalog::name;
use crate::state::engine::reply::DatabaseAltered;
use crate::state::engine::table::KeyName;
use crate::state::engine::tables::{DATABASES, GROUP_DATABASES};
use crate::state::serving::groups;
use crate::state::serving::load::allowed_groups;
use crate::state::{Apply, ApplyError, CommandContext, Event, Flags};

/// Leaves the ceilings that it does not name as they are. A ceiling may be below what the database already uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetCeilings {
    pub database: String,
    /// `None` removes the ceiling.
    pub amounts: Vec<(Ceiling, Option<u64>)>,
    /// An empty list removes the ceiling.
    pub resource_groups: Option<Vec<String>>,
}

impl Apply for SetCeilings {
    const NAME: &'static str = "set_ceilings";
    type Reply = DatabaseAltered;

    fn flags(&self) -> Flags {
        Flags::CATALOG | Flags::LONG_RUNNING | Flags::SINCE_13
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<DatabaseAltered, ApplyError> {
        let old = find(ctx, &self.database)?;
        let mut ceilings = old.ceilings.clone().unwrap_or_default();
        for (ceiling, amount) in &self.amounts {
            ceilings.amounts.remove(ceiling.name());
            ceilings.amounts.extend(amount.map(|amount| (ceiling.name().to_owned(), amount)));
        }
        if let Some(names) = &self.resource_groups {
            check_groups(ctx, names)?;
            ceilings.resource_groups.clone_from(names);
        }
        let ceilings = Some(ceilings).filter(|ceilings| *ceilings != store::Ceilings::default());
        let new = store::Database { ceilings, ..old.clone() };
        if new == old {
            return Ok(DatabaseAltered { database_id: old.id, changed: false });
        }
        DATABASES.put(ctx.txn, &new.id, &new);
        if new.own_groups() != old.own_groups() {
            release_groups(ctx.txn, &old);
            for group in new.own_groups() {
                GROUP_DATABASES.put(ctx.txn, &(KeyName::from(group.clone()), new.id), &store::Present {});
            }
            allowed_groups::move_all_replicas(ctx)?;
        }
        ctx.events.push(Event::DatabaseAltered { database_id: new.id, name: new.name });
        Ok(DatabaseAltered { database_id: new.id, changed: true })
    }
}

fn check_groups(ctx: &CommandContext<'_, '_>, names: &[String]) -> Result<(), ApplyError> {
    let existing = groups(ctx.txn)?;
    let mut seen = BTreeSet::new();
    for group in names {
        if !existing.contains_key(group) {
            return Err(Rejection::ResourceGroupNotFound { group: name::truncate(group).to_owned() }.into());
        }
        if !seen.insert(group) {
            return Err(Rejection::invalid(format!("the resource group {group} is listed twice")).into());
        }
    }
    Ok(())
}

/// Ends the reservations of a database.
pub(super) fn release_groups(txn: &mut Txn<'_>, row: &store::Database) {
    for group in row.own_groups() {
        GROUP_DATABASES.delete(txn, &(KeyName::from(group.clone()), row.id));
    }
}

impl fmt::Display for SetCeilings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "set ceilings of database {}", name::escape(name::database_or_default(&self.database)))?;
        for (ceiling, amount) in &self.amounts {
            match amount {
                Some(amount) => write!(f, " {}={amount}", ceiling.name())?,
                None => write!(f, " {}=none", ceiling.name())?,
            }
        }
        self.resource_groups.iter().try_for_each(|groups| write!(f, " groups={}", groups.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::testing::assert_stored_as;

    #[test]
    fn stored_bytes() {
        let mut amounts = Ceiling::ALL.map(|ceiling| (ceiling, None)).to_vec();
        amounts[0].1 = Some(5);
        let command = SetCeilings { database: "a".into(), amounts, resource_groups: Some(vec!["g".into()]) };
        let pinned = ["01210161090001050100020003000400050006000700080001010167", "010e0201"];
        assert_stored_as(command, DatabaseAltered { database_id: 1, changed: true }, pinned);
    }
}
