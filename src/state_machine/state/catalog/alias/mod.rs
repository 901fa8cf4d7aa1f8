//! Aliases: additional names for a collection. A database's collections and aliases share one namespace, so a name
//! identifies one collection.

mod alter;
mod create;
mod drop;
mod rows;

use crate::state::engine::registry::commands;

pub use alter::AlterAlias;
pub use create::CreateAlias;
pub use drop::DropAlias;
pub(crate) use rows::{list, put, resolve};

commands! {
    pub enum AliasCommand in Command {
        0 => Create(CreateAlias),
        1 => Drop(DropAlias),
        2 => Alter(AlterAlias),
    }
}
