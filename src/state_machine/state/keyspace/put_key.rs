//! etcd's Put.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::refusable::Refusable;
use super::request::{Written, decode, is_session, is_short, run_write};
use crate::state::{Apply, ApplyError, CommandContext, Flags};

/// An encoded `etcdserverpb.PutRequest`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutKey {
    #[serde(with = "serde_bytes")]
    pub request: Vec<u8>,
}

impl Apply for PutKey {
    const NAME: &'static str = "etcd_put";
    type Reply = Refusable<Written>;

    fn flags(&self) -> Flags {
        Flags::empty()
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Refusable<Written>, ApplyError> {
        run_write(ctx, &self.request, |writer, request, budget| writer.put(request, budget))
    }

    fn is_registration(&self) -> bool {
        is_short(&self.request) && decode(&self.request).is_ok_and(|put| is_session(&put))
    }
}

impl fmt::Display for PutKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::NAME)
    }
}
