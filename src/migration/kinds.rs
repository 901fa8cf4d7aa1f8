//! Classifies every key that Milvus writes, so that an import never drops a key or a field silently.

/// How an import handles the keys under one prefix. The longest matching prefix wins.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyKind {
    /// Relative to `<root path>/meta/`. Without a trailing slash, it matches only that exact key.
    pub(crate) prefix: &'static str,
    pub(crate) action: Action,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// The owning module reads the key and reports the outcome. Holds the full name of the value's protobuf type.
    Decode(&'static str),
    /// Like `Decode`, but the value is not checked against a protobuf type.
    Read,
    /// Roost does not need the key. The text describes the key and gives the reason.
    Skip(&'static str),
    /// The key blocks the import. The text names the unsupported feature and says what to do.
    Refuse(&'static str),
}

impl KeyKind {
    pub(crate) fn matches(&self, path: &[u8]) -> bool {
        path.strip_prefix(self.prefix.as_bytes()).is_some_and(|rest| rest.is_empty() || self.prefix.ends_with('/'))
    }
}
