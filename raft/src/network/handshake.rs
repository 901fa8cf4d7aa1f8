//! The handshake on an append connection. The first frame contains the purpose of the connection and the caller's
//! identity, like the metadata of a gRPC call. The second one, in the other direction, accepts or rejects the caller.

use std::io;

use tonic::{Code, Status};

use super::MESSAGE_BYTES_MAX;
use super::frames::Frames;
use super::identity::Claims;
use crate::codec;

/// Maximum size of a frame before the caller is identified.
pub const GREETING_BYTES_MAX: usize = 4 << 10;
/// The purpose of the connection. A build with another protocol uses another name.
pub const APPENDS: &str = "roost.append.1";
/// The first byte of a handshake, because its length is less than 2^24. No other protocol begins with it: the first
/// byte of HTTP/2 is `P`.
pub const FIRST_BYTE: u8 = 0;

/// Acceptance, or the code and message of a gRPC status.
type Answer = Result<(), (i32, String)>;

/// A cluster has an epoch only once all its members can read one.
fn encode(claims: &Claims, out: &mut Vec<u8>) -> io::Result<()> {
    match claims.epoch {
        Some(epoch) => codec::encode_into(&(APPENDS, claims, epoch), out),
        None => codec::encode_into(&(APPENDS, claims), out),
    }
}

fn decode(handshake: &[u8]) -> io::Result<(String, Claims)> {
    match codec::decode(handshake) {
        Ok((purpose, claims, epoch)) => Ok((purpose, Claims { epoch: Some(epoch), ..claims })),
        Err(_) => codec::decode(handshake),
    }
}

/// Performs the calling side of the handshake. Returns once the peer has accepted the caller.
pub async fn greet(frames: &mut Frames, claims: &Claims) -> Result<(), Status> {
    let broken = |error: io::Error| Status::unavailable(error.to_string());
    frames.put(|out| encode(claims, out)).map_err(broken)?;
    frames.send().await.map_err(broken)?;
    let answer = frames.frame().await.map_err(broken)?;
    let answer = answer.ok_or_else(|| Status::unavailable("the peer closed the connection during the handshake"))?;
    let answer: Answer = codec::decode(&answer).map_err(broken)?;
    answer.map_err(|(code, why)| Status::new(Code::from_i32(code), why))?;
    frames.allow(MESSAGE_BYTES_MAX);
    Ok(())
}

/// Performs the called side of the handshake. Returns whether the caller was accepted. An invalid handshake is an
/// error.
pub async fn be_greeted(frames: &mut Frames, check: impl FnOnce(&Claims) -> Result<(), Status>) -> io::Result<bool> {
    let Some(handshake) = frames.frame().await? else { return Ok(false) };
    let (purpose, claims) = decode(&handshake)?;
    if purpose != APPENDS {
        return Err(codec::corrupt(format!("unsupported connection purpose {purpose:?}")));
    }
    let answer: Answer = check(&claims).map_err(|status| (status.code().into(), status.message().to_owned()));
    frames.put(|out| codec::encode_into(&answer, out))?;
    frames.send().await?;
    frames.allow(MESSAGE_BYTES_MAX);
    Ok(answer.is_ok())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn frames(wire: DuplexStream) -> Frames {
        Frames::new(Box::new(wire), BytesMut::new(), GREETING_BYTES_MAX)
    }

    fn claims() -> Claims {
        let (from, to, disk) = (Some(1), Some(2), Some(u64::MAX));
        let secret = "s".repeat(64);
        Claims { secret, cluster: None, lease_ms: Some(500), from, to, from_disk: disk, to_disk: disk, epoch: Some(3) }
    }

    #[tokio::test]
    async fn an_accepted_caller_may_send_larger_frames() {
        let (one, two) = duplex(1 << 20);
        let (mut one, mut two) = (frames(one), frames(two));
        let expected = claims();
        let called = be_greeted(&mut two, |shown| {
            assert!(*shown == expected);
            Ok(())
        });
        let shown = claims();
        let (accepted, heard) = tokio::join!(greet(&mut one, &shown), called);
        assert!(accepted.is_ok() && heard.unwrap());
        one.put(|out| {
            out.extend_from_slice(&[0; GREETING_BYTES_MAX * 2]);
            Ok(())
        })
        .unwrap();
        one.send().await.unwrap();
        assert_eq!(two.frame().await.unwrap().map(|frame| frame.len()), Some(GREETING_BYTES_MAX * 2));
    }

    #[tokio::test]
    async fn a_refusal_comes_with_its_code_and_text() {
        let (one, two) = duplex(1 << 16);
        let (mut one, mut two) = (frames(one), frames(two));
        let claims = claims();
        let called = be_greeted(&mut two, |_| Err(Status::permission_denied("not you")));
        let (refused, heard) = tokio::join!(greet(&mut one, &claims), called);
        let refused = refused.unwrap_err();
        assert_eq!((refused.code(), refused.message()), (Code::PermissionDenied, "not you"));
        assert!(!heard.unwrap());
    }

    #[tokio::test]
    async fn an_invalid_handshake_is_not_answered() {
        let of_another_build = codec::encode(&("roost.append.0", claims())).unwrap();
        let length = u32::try_from(of_another_build.len()).unwrap().to_be_bytes();
        for bytes in [&[&length[..], &of_another_build].concat()[..], b"\0\0\0\x03abc", b"\0\xff\0\0", b"\0\0\0\0"] {
            let (mut other, wire) = duplex(1 << 16);
            other.write_all(bytes).await.unwrap();
            let mut called = frames(wire);
            assert!(be_greeted(&mut called, |_| panic!("it was read")).await.is_err(), "{bytes:?}");
            assert_eq!(called.unsent(), 0);
        }
    }

    #[tokio::test]
    async fn a_peer_that_hangs_up_or_sends_invalid_data_is_unavailable() {
        for bytes in [&b""[..], b"\0\0\0\x02ab", b"HTTP/1.1 400"] {
            let (one, mut other) = duplex(1 << 16);
            other.write_all(bytes).await.unwrap();
            other.shutdown().await.unwrap();
            let refused = greet(&mut frames(one), &claims()).await.unwrap_err();
            assert_eq!(refused.code(), Code::Unavailable, "{bytes:?}");
        }
    }
}
