//! What defines a command: its name, its reply, its flags, and how it changes the tables.

use std::fmt;

use crate::state::engine::context::{ApplyError, CommandContext};
use crate::state::engine::reply::Reply;
use crate::state::upgrade::OLDEST_SERVED_VERSION;

/// A command that lists more objects than this is long-running.
const MAX_INLINE_OBJECTS: usize = 32;

/// A command of the Raft log. Its subject's registry, a call of `commands!`, gives it the tag under which it is stored.
/// `Display` prints it on one line for operators, without secrets.
pub trait Apply: fmt::Display {
    /// The name in metrics, traces and alarms. Alarms are stored, so a released name does not change.
    const NAME: &'static str;

    /// A row of the subject's `replies!`, or several of them as an enum of `outcomes!`.
    type Reply: StoredReply;

    fn flags(&self) -> Flags;

    /// Changes the tables. The caller rolls back the writes of a rejected command.
    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<Self::Reply, ApplyError>;

    /// Differs from [`Self::NAME`] only for a command that holds one of several others.
    fn name(&self) -> &'static str {
        Self::NAME
    }

    /// Whether the command may be a step of a worker's registration, which must succeed even while the disks are full.
    /// This is not a flag, because a put has to be decoded to know it.
    fn is_registration(&self) -> bool {
        false
    }
}

/// A command's own reply, which is stored and sent as a [`Reply`].
pub trait StoredReply: Into<Reply> {
    /// Returns the reply itself if it belongs to another command.
    fn from_stored(reply: Reply) -> Result<Self, Reply>;
}

impl StoredReply for Reply {
    fn from_stored(reply: Reply) -> Result<Self, Reply> {
        Ok(reply)
    }
}

bitflags::bitflags! {
    /// How a command is proposed and applied.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub struct Flags: u8 {
        /// It changes what is replicated to secondary clusters: the catalog and access control.
        const CATALOG = 1;
        /// Applying it again changes nothing. Its reply is not stored, and one request may propose several.
        const IDEMPOTENT = 1 << 1;
        /// It is accepted even while the disks are full, usually because it helps to free space.
        const FREES_SPACE = 1 << 2;
        /// The rows that it touches grow with the state, beyond a few dozen. It is applied off the Raft thread, where
        /// it could delay heartbeats. Switching threads costs only microseconds, so when in doubt, set this.
        const LONG_RUNNING = 1 << 3;
        /// It is refused until all members know apply version 13.
        const SINCE_13 = 1 << 4;
    }
}

impl Flags {
    /// Returns [`Self::LONG_RUNNING`] for a command that lists many objects.
    pub fn long_running_if_many(objects: usize) -> Flags {
        if objects > MAX_INLINE_OBJECTS { Flags::LONG_RUNNING } else { Flags::empty() }
    }

    /// Returns the apply version from which the command may be proposed.
    pub fn min_apply_version(self) -> u32 {
        if self.contains(Flags::SINCE_13) { 13 } else { OLDEST_SERVED_VERSION }
    }
}

/// Large commands are boxed, so that they do not enlarge all others.
impl<C: Apply> Apply for Box<C> {
    const NAME: &'static str = C::NAME;
    type Reply = C::Reply;

    fn flags(&self) -> Flags {
        C::flags(self)
    }

    fn apply(&self, ctx: &mut CommandContext<'_, '_>) -> Result<C::Reply, ApplyError> {
        C::apply(self, ctx)
    }

    fn name(&self) -> &'static str {
        C::name(self)
    }

    fn is_registration(&self) -> bool {
        C::is_registration(self)
    }
}
