//! The key or range that a watcher selects, and its conversion from and to etcd's `key` and `range_end`.

use bytes::Bytes;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum KeySelector {
    Key(Bytes),
    Range { start: Bytes, end: RangeEnd },
}

/// The exclusive end of a range. `Unbounded` is greater than every key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RangeEnd {
    At(Bytes),
    Unbounded,
}

impl RangeEnd {
    pub fn is_after(&self, key: &[u8]) -> bool {
        match self {
            RangeEnd::At(end) => key < end,
            RangeEnd::Unbounded => true,
        }
    }
}

impl KeySelector {
    /// An empty `key` means the lowest key, an empty `range_end` means a single key, and `\0` means no end. Returns
    /// `None` if the range is empty.
    pub fn new(key: Vec<u8>, range_end: Vec<u8>) -> Option<Self> {
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { Bytes::from(key) };
        if range_end.is_empty() {
            return Some(KeySelector::Key(key));
        }
        let end = if range_end == [0] { RangeEnd::Unbounded } else { RangeEnd::At(range_end.into()) };
        end.is_after(&key).then_some(KeySelector::Range { start: key, end })
    }

    pub fn all() -> Self {
        KeySelector::Range { start: Bytes::from_static(b"\0"), end: RangeEnd::Unbounded }
    }

    /// Returns the key in etcd's form.
    pub fn key(&self) -> &[u8] {
        match self {
            KeySelector::Key(key) | KeySelector::Range { start: key, .. } => key,
        }
    }

    /// Returns the end of the range in etcd's form.
    pub fn range_end(&self) -> &[u8] {
        match self {
            KeySelector::Key(_) => b"",
            KeySelector::Range { end: RangeEnd::At(end), .. } => end,
            KeySelector::Range { end: RangeEnd::Unbounded, .. } => b"\0",
        }
    }

    /// Returns the approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.key().len() + self.range_end().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcds_forms() {
        let new = |key: &[u8], end: &[u8]| KeySelector::new(key.to_vec(), end.to_vec());
        let range = |start: &'static [u8], end| Some(KeySelector::Range { start: start.into(), end });
        assert_eq!(new(b"a", b""), Some(KeySelector::Key("a".into())));
        assert_eq!(new(b"", b""), Some(KeySelector::Key(Bytes::from_static(b"\0"))));
        assert_eq!(new(b"a", b"b"), range(b"a", RangeEnd::At("b".into())));
        assert_eq!(new(b"a", b"\0"), range(b"a", RangeEnd::Unbounded));
        assert_eq!(new(b"", b"\0"), Some(KeySelector::all()));
        assert_eq!(new(b"", b"a"), range(b"\0", RangeEnd::At("a".into())));
        assert_eq!((new(b"b", b"a"), new(b"b", b"b")), (None, None));
        for selector in [new(b"a", b""), new(b"a", b"b"), new(b"a", b"\0")].into_iter().flatten() {
            let again = KeySelector::new(selector.key().to_vec(), selector.range_end().to_vec());
            assert_eq!(again, Some(selector));
        }
    }
}
