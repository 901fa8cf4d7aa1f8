//! The history of a run: what users have asked and were told, and which troubles there were. Users and troubles write
//! it, and the checks read it. It is all that the three share.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::plan::Trouble;

/// The longest pause between two attempts.
pub const RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);

/// Since the run began. No two events have the same time.
pub type Time = Duration;
/// Connects the events of one call, goal or trouble. Users also number their collections, values and so on with it.
pub type Id = u64;
/// `None` stands for an object that does not exist.
pub type Value = Option<u64>;

/// A piece of metadata. Partitions and fields have the number of their collection first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Object {
    Key(Id),
    /// A collection without rows, whose value is one of its properties.
    SharedCollection(Id),
    Collection(Id),
    /// It exists while the collection is loaded.
    Load(Id),
    Partition(Id, Id),
    Field(Id, Id),
    /// Its value is a collection.
    Alias(Id),
    Right(Id),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write(Value),
    Swap {
        expected: Value,
        new: u64,
    },
    /// Writes 0 unless the object exists.
    Create,
    /// Writes only if the object exists.
    Alter(u64),
}

/// Primary keys. None is inserted twice.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Keys(pub Vec<i64>);

/// A change of a collection's rows. Partition 0 is the default one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Insert { partition: Id, keys: Keys },
    Import { partition: Id, keys: Keys },
    Delete(Keys),
    DropPartition(Id),
    Truncate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sequence {
    Timestamps,
    Ids,
    /// A write of revision `r` gets the number `2r`, and a read gets no number but the place after it.
    Revisions,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    Access(Object, Access),
    Change(Id, Change),
    /// A strong query of all rows of a collection or an alias. A direct one goes to a proxy, not through Roost.
    Query {
        of: Object,
        is_direct: bool,
    },
    UseRight {
        right: Id,
        is_direct: bool,
    },
    Snapshot {
        collection: Id,
    },
    Allocate(Sequence),
    /// Also the moment from which a recovery or an export continues.
    Backup,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Done,
    NoEffect,
    /// It may have had effect, or may have it later.
    Unknown,
    /// The value before the call.
    Found(Value),
    Existed,
    Rows(Keys),
    /// Unlike the keys, a count shows a row that is there twice.
    Count(usize),
    Numbers(Range<u64>),
    /// A backup whose files may lack the last writes.
    Unflushed,
}

/// Kinds of work, by what they need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Keys, timestamps, and reads of the catalog.
    Metadata,
    /// A change that WALs and proxies must learn.
    Catalog,
    /// Removals of rights are also recorded beside the backups.
    Rights,
    Write,
    Query,
    /// A change that query nodes must follow.
    Serving,
    /// Sorts, indexes, compactions, backfills and imports.
    Task,
    /// Backups, snapshots and undrops.
    Copy,
    /// A node or a new cluster takes up its work.
    Join,
    /// All problems end.
    Calm,
}

/// What a user keeps trying to get.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Goal {
    pub what: &'static str,
    pub work: Work,
    pub collection: Option<Id>,
    /// After this time an attempt is given up.
    pub timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    pub revision: i64,
    pub key: Id,
    pub value: Value,
}

/// What a look at the cluster has found wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    MissingFile,
    DamagedBackup,
    InconsistentState,
    /// A Milvus node got what it cannot take, or a WAL broke its rules.
    Protocol,
    IneffectiveCommand,
}

/// An earlier moment of a collection, whose restore a user has requested.
#[derive(Clone, Debug, PartialEq)]
pub struct Moment {
    pub collection: Id,
    pub at: Time,
    /// A write that is called so much later may still count as before it.
    pub timestamp_age: Duration,
    pub requested: Time,
}

/// How the restore of a moment has ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Restore {
    /// The new collection has or lacks these partitions and fields of the old one.
    Completed {
        collection: Id,
        parts: Vec<(Object, bool)>,
    },
    Refused(String),
    Failed(String),
}

/// What a user has learnt besides the answers.
#[derive(Clone, Debug, PartialEq)]
pub enum Fact {
    /// This collection is being made from the snapshot that this call took.
    Copied {
        snapshot: Id,
        collection: Id,
    },
    Moment(Moment, Restore),
    /// The user has accepted that the collection returns without its last writes.
    AcceptedLoss {
        collection: Id,
    },
    /// Roost has given up this work, which began at this time.
    GaveUp {
        goal: Goal,
        since: Time,
        reason: String,
    },
    /// A new cluster continues from the backup that this call made.
    Restored {
        backup: Id,
        has_keys: bool,
    },
    /// What a rehearsal of this backup holds.
    Rehearsed {
        backup: Id,
        keys: Vec<(Id, u64)>,
    },
    Wrote(KeyEvent),
    /// The watcher gets all events after this revision.
    Watching {
        watcher: Id,
        after: i64,
    },
    Watched {
        watcher: Id,
        event: KeyEvent,
    },
    LeaseEnded {
        ttl: Duration,
        since_renewal: Duration,
    },
    Problems {
        kinds: Vec<String>,
        is_complete: bool,
    },
    Defect(Defect, String),
    ReplacedDisk {
        node: u8,
    },
    /// A node has ended without being told to. It has no code after a signal.
    Exited {
        node: u8,
        code: Option<i32>,
        log: String,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    Called(Id, Request),
    Answered(Id, Answer),
    Wanted(Id, Goal),
    Failed(Id, String),
    /// The goal is reached, or no longer wanted.
    Settled(Id),
    Began(Id, Trouble),
    Ended(Id),
    Learnt(Fact),
    /// A second has passed.
    Tick,
}

type Reader = Box<dyn FnMut(Time, Event)>;

pub struct History {
    started: Instant,
    last_time: Cell<Time>,
    last_id: Cell<Id>,
    reader: RefCell<Reader>,
}

/// A call, goal or trouble that is not over. Dropping it records its end.
pub struct Open {
    pub id: Id,
    history: Rc<History>,
    end: Event,
}

impl History {
    pub fn new(reader: Reader) -> Rc<Self> {
        let started = Instant::now();
        Rc::new(History { started, last_time: Cell::default(), last_id: Cell::default(), reader: reader.into() })
    }

    pub fn now(&self) -> Time {
        self.started.elapsed()
    }

    pub fn next_id(&self) -> Id {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    pub fn record(&self, event: Event) {
        self.last_time.update(|last| self.now().max(last + Duration::from_nanos(1)));
        (self.reader.borrow_mut())(self.last_time.get(), event);
    }

    pub fn learn(&self, fact: Fact) {
        self.record(Event::Learnt(fact));
    }

    fn open(self: &Rc<Self>, begin: impl FnOnce(Id) -> Event, end: impl FnOnce(Id) -> Event) -> Open {
        let id = self.next_id();
        self.record(begin(id));
        Open { id, history: self.clone(), end: end(id) }
    }

    /// A call that is dropped without an answer has an unknown outcome.
    pub fn call(self: &Rc<Self>, request: Request) -> Open {
        self.open(|id| Event::Called(id, request), |id| Event::Answered(id, Answer::Unknown))
    }

    pub fn trouble(self: &Rc<Self>, trouble: Trouble) -> Open {
        self.open(|id| Event::Began(id, trouble), Event::Ended)
    }

    /// Repeats `attempt` until it succeeds. The checks decide how long that may take.
    pub async fn insist<T, E: fmt::Display>(
        self: &Rc<Self>,
        goal: Goal,
        mut attempt: impl AsyncFnMut() -> Result<T, E>,
    ) -> T {
        let wanted = self.open(|id| Event::Wanted(id, goal), Event::Settled);
        let started = Instant::now();
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => self.record(Event::Failed(wanted.id, error.to_string())),
            }
            sleep((started.elapsed() / 4).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)).await;
        }
    }
}

impl Open {
    pub fn answer(mut self, answer: Answer) {
        self.end = Event::Answered(self.id, answer);
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.history.record(std::mem::replace(&mut self.end, Event::Tick));
    }
}

/// Prints ranges, such as `[3-5, 9]`.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut list = f.debug_list();
        for run in self.0.chunk_by(|key, next| key + 1 == *next) {
            match run {
                [first, .., last] => list.entry(&format_args!("{first}-{last}")),
                _ => list.entries(run),
            };
        }
        list.finish()
    }
}
