//! Operator accounts for the admin API. They are separate from Milvus users, which any Milvus process can modify.

use std::fmt;
use std::io;

use roost_machine::kv::Read;
use serde::{Deserialize, Serialize};

use crate::error::Rejection;
use crate::pb::store::Operator;
pub use crate::pb::store::OperatorRole as Role;
use crate::state::catalog::name;
use crate::state::cluster::journal;
use crate::state::engine::limits::MAX_HASH_BYTES;
use crate::state::engine::reply::OperatorChanged;
use crate::state::engine::tables::OPERATORS;
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// Bounded because all operators are read in a single page.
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

/// Adds, removes or updates an operator account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeOperator {
    pub name: String,
    pub change: AccountChange,
}

/// The Raft log stores variants by index, and roles by their enum number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountChange {
    Add { role: i32, password_hash: String },
    Remove,
    Role(i32),
    PasswordHash(String),
}

/// Returns all operators, ordered by name.
pub fn all(read: &dyn Read) -> io::Result<Vec<(String, Operator)>> {
    OPERATORS.page(read, &(), None, MAX_OPERATORS)
}

impl Apply for ChangeOperator {
    const NAME: &'static str = "change_operator";
    type Reply = OperatorChanged;

    fn flags(&self) -> Flags {
        // Full disks must not prevent granting or revoking an operator's access.
        Flags::FREES_SPACE | Flags::LONG_RUNNING
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<OperatorChanged, ApplyError> {
        let name = &self.name;
        check_name(name)?;
        let reject = |detail: String| Err(Rejection::invalid(detail).into());
        let (action, row) = match (self.change.clone(), OPERATORS.get(ctx.txn, name)?) {
            (AccountChange::Add { .. }, Some(_)) => return reject(format!("the operator {name} exists already")),
            (AccountChange::Add { .. }, None) if all(ctx.txn)?.len() >= MAX_OPERATORS => {
                return reject(format!("a cluster has at most {MAX_OPERATORS} operators"));
            }
            (AccountChange::Add { role, password_hash }, None) => ("added", Some(Operator { role, password_hash })),
            (_, None) => return reject(format!("there is no operator {name}")),
            (AccountChange::Remove, Some(_)) => ("removed", None),
            (AccountChange::Role(role), Some(row)) => ("changed", Some(Operator { role, ..row })),
            (AccountChange::PasswordHash(password_hash), Some(row)) => {
                ("changed", Some(Operator { password_hash, ..row }))
            }
        };
        match &row {
            Some(row) => OPERATORS.put(ctx.txn, name, validate(row)?),
            None => OPERATORS.delete(ctx.txn, name),
        }
        journal::event(journal::OPERATOR, action, name).detail(self.change.detail()).write(ctx)?;
        Ok(OperatorChanged)
    }
}

impl AccountChange {
    fn detail(&self) -> String {
        match self {
            AccountChange::Add { role, .. } | AccountChange::Role(role) => {
                format!("role {}", Role::try_from(*role).unwrap_or_default().name())
            }
            AccountChange::PasswordHash(_) => "password".to_owned(),
            AccountChange::Remove => String::new(),
        }
    }
}

fn check_name(name: &str) -> Result<(), Rejection> {
    let is_allowed = |ch: char| ch.is_ascii_alphanumeric() || "._-@".contains(ch);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(Rejection::invalid(format!("an operator's name has 1 to {MAX_NAME_BYTES} ASCII letters, digits and ._-@")))
}

pub(crate) fn validate(row: &Operator) -> Result<&Operator, Rejection> {
    if row.role() == Role::Unspecified {
        return Err(Rejection::invalid("the role must be viewer, operator or admin"));
    }
    if !(1..=MAX_HASH_BYTES).contains(&row.password_hash.len()) {
        return Err(Rejection::invalid(format!("a password's hash has 1 to {MAX_HASH_BYTES} bytes")));
    }
    Ok(row)
}

/// Omits the password hash.
impl fmt::Display for ChangeOperator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = name::escape(&self.name);
        match &self.change {
            AccountChange::Remove => write!(f, "remove operator {name}"),
            change @ AccountChange::Add { .. } => write!(f, "add operator {name}: {}", change.detail()),
            change => write!(f, "change operator {name}: {}", change.detail()),
        }
    }
}
