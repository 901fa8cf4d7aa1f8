//! The kinds of keys that Milvus writes, so that no key and no field is dropped in silence.

use crate::{access, catalogue, cluster, data, milvus3, serving, streaming, unfinished};

/// The keys below one prefix. Of several that match a key, the longest one counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Kind {
    /// A path below `<root path>/meta/`. One that does not end in a slash is a single key.
    pub(crate) prefix: &'static str,
    pub(crate) fate: Fate,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fate {
    /// Its subject reads it, and reports what becomes of it. The value is the message with this full name.
    Message(&'static str),
    /// The same for a value that is no message.
    Read,
    /// Roost does not need it. The text names the kind and the reason.
    Left(&'static str),
    /// Roost cannot serve a cluster that has it. The text names the feature and what to do.
    Refused(&'static str),
}

/// The kinds of all subjects, by prefix.
pub(crate) struct Kinds(Vec<Kind>);

impl Kinds {
    pub fn all() -> Self {
        let subjects = [
            cluster::KINDS,
            streaming::KINDS,
            unfinished::KINDS,
            catalogue::KINDS,
            access::KINDS,
            data::KINDS,
            serving::KINDS,
            milvus3::KINDS,
        ];
        let mut kinds = subjects.concat();
        kinds.sort_by_key(|kind| kind.prefix);
        Kinds(kinds)
    }

    /// Returns the fate of a path below `<root path>/meta/`, or `None` if it is of no kind.
    pub fn fate(&self, path: &[u8]) -> Option<Fate> {
        let not_after = self.0.partition_point(|kind| kind.prefix.as_bytes() <= path);
        self.0.get(..not_after)?.iter().rfind(|kind| kind.has(path)).map(|kind| kind.fate)
    }

    #[cfg(test)]
    pub fn list(&self) -> &[Kind] {
        &self.0
    }
}

impl Kind {
    fn has(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.prefix.as_bytes()).is_some_and(|rest| rest.is_empty() || self.prefix.ends_with('/'))
    }
}
