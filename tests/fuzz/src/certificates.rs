//! Fuzzes the parsing of TLS handshake certificates. The input is a chain of certificates joined by `SEPARATOR`.

use roost_platform::tls::testing::{genuine_chain, is_trusted};

const SEPARATOR: &[u8] = b"\n-----\n";

pub fn check(mut input: &[u8]) -> bool {
    let mut chain = Vec::new();
    while let Some(end) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        chain.push(&input[..end]);
        input = &input[end + SEPARATOR.len()..];
    }
    chain.push(input);
    is_trusted(&chain)
}

pub fn seeds() -> Vec<Vec<u8>> {
    vec![genuine_chain().join(SEPARATOR)]
}
