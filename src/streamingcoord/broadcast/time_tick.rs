//! Encodes time ticks for WAL message properties.

/// Returns the barrier time tick property, which makes a node give the message a tick of at least `ts`. A node draws
/// its ticks from prefetched timestamps, so they may lag behind the oracle.
pub fn barrier(ts: u64) -> (String, String) {
    ("_btt".to_owned(), format_base36(ts))
}

/// Formats a number as Milvus does in the properties of messages.
pub fn format_base36(mut number: u64) -> String {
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
