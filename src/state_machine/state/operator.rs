//! The accounts of the admin API. They are not Milvus' users, because Milvus' processes can change those.

use std::fmt;
use std::io;

use roost_raft::kv::Read;
use serde::{Deserialize, Serialize};

use super::context::{CommandContext, Outcome};
use super::limits::MAX_HASH_BYTES;
use super::tables::OPERATORS;
use super::{Reply, journal};
use crate::error::Rejection;
use crate::pb::store::Operator;
pub use crate::pb::store::OperatorRole as Role;

/// The first apply version at which a cluster has operators.
pub(super) const SINCE: u32 = 10;
/// All are read at once.
const MAX_OPERATORS: usize = 1024;
const MAX_NAME_BYTES: usize = 64;

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Unspecified => "none",
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
    }
}

/// Changes one operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeOperator {
    pub name: String,
    pub change: Change,
}

/// The log stores variants by index, and a role by its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Add { role: i32, password_hash: String },
    Remove,
    Role(i32),
    PasswordHash(String),
}

/// Returns all operators, ordered by name.
pub fn all(read: &dyn Read) -> io::Result<Vec<(String, Operator)>> {
    OPERATORS.page(read, &(), None, MAX_OPERATORS)
}

impl ChangeOperator {
    pub(super) fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Outcome {
        let name = &self.name;
        check_name(name)?;
        let refuse = |detail: String| Err(Rejection::invalid(detail).into());
        let (action, row) = match (self.change.clone(), OPERATORS.get(ctx.txn, name)?) {
            (Change::Add { .. }, Some(_)) => return refuse(format!("the operator {name} exists already")),
            (Change::Add { .. }, None) if all(ctx.txn)?.len() >= MAX_OPERATORS => {
                return refuse(format!("a cluster has at most {MAX_OPERATORS} operators"));
            }
            (Change::Add { role, password_hash }, None) => ("added", Some(Operator { role, password_hash })),
            (_, None) => return refuse(format!("there is no operator {name}")),
            (Change::Remove, Some(_)) => ("removed", None),
            (Change::Role(role), Some(row)) => ("changed", Some(Operator { role, ..row })),
            (Change::PasswordHash(password_hash), Some(row)) => ("changed", Some(Operator { password_hash, ..row })),
        };
        match &row {
            Some(row) => OPERATORS.put(ctx.txn, name, checked(row)?),
            None => OPERATORS.delete(ctx.txn, name),
        }
        journal::event(journal::OPERATOR, action, name).detail(self.change.detail()).write(ctx)?;
        Ok(Reply::OperatorChanged)
    }
}

impl Change {
    fn detail(&self) -> String {
        match self {
            Change::Add { role, .. } | Change::Role(role) => {
                format!("role {}", Role::try_from(*role).unwrap_or_default().name())
            }
            Change::PasswordHash(_) => "password".to_owned(),
            Change::Remove => String::new(),
        }
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-@".contains(letter);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Rejection::invalid(format!("an operator's name has 1 to {MAX_NAME_BYTES} ASCII letters, digits and ._-@")))
}

pub(super) fn checked(row: &Operator) -> Result<&Operator, Rejection> {
    if row.role() == Role::Unspecified {
        return Err(Rejection::invalid("the role must be viewer, operator or admin"));
    }
    if !(1..=MAX_HASH_BYTES).contains(&row.password_hash.len()) {
        return Err(Rejection::invalid(format!("a password's hash has 1 to {MAX_HASH_BYTES} bytes")));
    }
    Ok(row)
}

/// Leaves out the hash.
impl fmt::Display for ChangeOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.escape_debug();
        match &self.change {
            Change::Remove => write!(f, "remove operator {name}"),
            change @ Change::Add { .. } => write!(f, "add operator {name}: {}", change.detail()),
            change => write!(f, "change operator {name}: {}", change.detail()),
        }
    }
}
