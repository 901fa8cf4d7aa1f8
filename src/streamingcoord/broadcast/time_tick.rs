//! Time ticks in the properties of messages.

/// Returns the property that makes a node give the message a tick from this time on. A node's ticks come from
/// timestamps that it has fetched earlier, so they may be behind the oracle.
pub fn barrier(ts: u64) -> (String, String) {
    ("_btt".to_owned(), in_base_36(ts))
}

/// Formats a number as Milvus does in the properties of messages.
pub fn in_base_36(mut number: u64) -> String {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    let mut digits = Vec::new();
    loop {
        let digit = usize::try_from(number % 36).unwrap_or_default();
        digits.extend(DIGITS.get(digit).map(|digit| char::from(*digit)));
        number /= 36;
        if number == 0 {
            return digits.into_iter().rev().collect();
        }
    }
}
