//! Joins sorted lists in one pass. A round looks up millions of keys, and a search for each would dominate it.

/// Returns a function that finds the value of a key in sorted pairs. It must be called with ascending keys.
pub fn seeker<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> impl FnMut(K) -> Option<V> {
    let mut pairs = pairs.into_iter().peekable();
    move |wanted| {
        while pairs.next_if(|(key, _)| *key < wanted).is_some() {}
        pairs.next_if(|(key, _)| *key == wanted).map(|(_, value)| value)
    }
}
