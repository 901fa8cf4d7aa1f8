//! Index definitions. Each stores both the user's parameters and the build parameters. A field has at most one index,
//! except that a JSON field may have one per path.
//!
//! A *successor* is a hidden second index, which is to replace the first: `replace` begins that, and `advance` has the
//! steps. Only builds, garbage collection, query nodes and operators see it.

mod advance;
mod alter;
mod create;
mod drop;
mod replace;
mod rows;

use crate::state::engine::registry::{commands, replies};

pub use advance::{AdvanceReplacement, ReplacementStep};
pub use alter::AlterIndex;
pub use create::CreateIndex;
pub use drop::DropIndex;
pub use replace::{ReplaceIndex, SUCCESSOR_SUFFIX};
pub use rows::JSON_PATH;
pub(crate) use rows::{drop_for_fields, list, list_with_successors, remove_batch};

commands! {
    pub enum IndexCommand in Command {
        0 => Create(CreateIndex),
        1 => Alter(AlterIndex),
        2 => Drop(DropIndex),
        3 => Replace(ReplaceIndex),
        4 => Advance(AdvanceReplacement),
    }
}

replies! {
    pub enum IndexReply in Reply::Index {
        0 => Created {
            index_id: i64,
            /// The same index existed already.
            existed: bool,
        },
        1 => Altered {
            /// False if every parameter had its value already.
            changed: bool,
        },
        2 => Dropped {
            /// `None` if there was no index, which is a success.
            index_id: Option<i64>,
        },
        3 => Advanced {
            /// False if the step was done already, is not due, or the replacement has ended.
            changed: bool,
        },
    }
}
