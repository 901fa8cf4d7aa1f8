//! Index definitions. Each stores both the user's parameters and the build parameters. A field has at most one index,
//! except that a JSON field may have one per path.

mod alter;
mod create;
mod drop;
mod rows;

use crate::state::engine::registry::{commands, replies};

pub use alter::AlterIndex;
pub use create::CreateIndex;
pub use drop::DropIndex;
pub use rows::JSON_PATH;
pub(crate) use rows::{drop_for_fields, list, remove_batch};

commands! {
    pub enum IndexCommand in Command {
        0 => Create(CreateIndex),
        1 => Alter(AlterIndex),
        2 => Drop(DropIndex),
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
    }
}
