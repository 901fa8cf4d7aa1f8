//! A merge-join helper for sorted lists. Planning all collections looks up millions of keys; binary search is too slow.

/// Returns a function that finds the value of a key in sorted pairs. It must be called with ascending keys.
pub fn seeker<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> impl FnMut(K) -> Option<V> {
    let mut pairs = pairs.into_iter().peekable();
    move |needle| {
        while pairs.next_if(|(key, _)| *key < needle).is_some() {}
        pairs.next_if(|(key, _)| *key == needle).map(|(_, value)| value)
    }
}
