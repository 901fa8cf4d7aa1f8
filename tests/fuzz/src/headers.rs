//! Fuzzes the HTTP/2 `:authority` rewriter. The input is a chunk size, a read buffer size, and the connection's bytes.

use std::future::poll_fn;

use futures::executor::block_on;
use tokio::io::ReadBuf;

use crate::authority::AuthorityRewriter;
use crate::chunked::ChunkedStream;

/// Rewriting must preserve the length, and must not depend on how the bytes are chunked.
pub fn check(input: &[u8]) -> bool {
    let [chunk_size, capacity, bytes @ ..] = input else { return false };
    let unchunked = read(bytes, bytes.len(), bytes.len() + 1);
    assert_eq!(unchunked.len(), bytes.len());
    assert_eq!(read(bytes, usize::from(*chunk_size), usize::from(*capacity) + 1), unchunked);
    unchunked != bytes
}

fn read(bytes: &[u8], chunk_size: usize, capacity: usize) -> Vec<u8> {
    let mut connection = ChunkedStream::new(bytes, chunk_size);
    let mut authorities = AuthorityRewriter::default();
    let mut storage = vec![0; capacity];
    let mut received = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut storage);
        block_on(poll_fn(|context| authorities.poll_read(&mut connection, context, &mut buffer))).unwrap();
        if buffer.filled().is_empty() {
            return received;
        }
        received.extend_from_slice(buffer.filled());
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let preface = b"\x05\x07PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // `:method` POST, a literal field, and the `:authority` https://www in Huffman code.
    let block = b"\x83\x40\x01x\x01y\x41\x89\x9d\x29\xad\x17\x18\x63\xc7\x8f\x1f";
    let plain = b"\0\0\x11\x01\x04\0\0\0\x01";
    let padded_with_priority = b"\0\0\x17\x01\x2c\0\0\0\x01\0\0\0\0\0\x10";
    vec![[&preface[..], plain, block].concat(), [&preface[..], padded_with_priority, block].concat()]
}
