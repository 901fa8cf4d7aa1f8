//! The rewriter of `:authority`. An input is the size of pieces, the reader's room, and the bytes of a connection.

use std::future::poll_fn;

use futures::executor::block_on;
use tokio::io::ReadBuf;

use crate::authority::Authorities;
use crate::pieces::Pieces;

/// The length stays, and the result does not depend on how the bytes arrive.
pub fn check(input: &[u8]) -> bool {
    let [size, room, sent @ ..] = input else { return false };
    let at_once = read(sent, sent.len(), sent.len() + 1);
    assert_eq!(at_once.len(), sent.len());
    assert_eq!(read(sent, usize::from(*size), usize::from(*room) + 1), at_once);
    at_once != sent
}

fn read(sent: &[u8], size: usize, room: usize) -> Vec<u8> {
    let mut connection = Pieces::new(sent, size);
    let mut authorities = Authorities::default();
    let mut space = vec![0; room];
    let mut received = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut space);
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
