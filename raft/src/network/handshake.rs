//! The handshake on an append connection. The first frame carries the protocol name and the caller's identity, like the
//! metadata of a gRPC call. The reply frame accepts or rejects the caller.

use std::io;

use tonic::{Code, Status};

use super::MESSAGE_BYTES_MAX;
use super::frames::FramedIo;
use super::identity::PeerClaims;
use crate::codec;

/// Maximum size of a frame before the caller is identified.
pub const HANDSHAKE_BYTES_MAX: usize = 4 << 10;
/// The protocol name. A build with an incompatible protocol uses a different name.
pub const APPEND_PROTOCOL: &str = "roost.append.1";
/// The first byte of a handshake, because its length is less than 2^24. No other protocol begins with it: the first
/// byte of HTTP/2 is `P`.
pub const FIRST_BYTE: u8 = 0;

/// Acceptance, or the code and message of a gRPC status.
type HandshakeReply = Result<(), (i32, String)>;

/// The epoch is a random id that tells restores of one backup apart. Appending it is backward compatible, because a
/// cluster gets an epoch only once all members can decode it.
fn encode(claims: &PeerClaims, out: &mut Vec<u8>) -> io::Result<()> {
    match claims.epoch {
        Some(epoch) => codec::encode_into(&(APPEND_PROTOCOL, claims, epoch), out),
        None => codec::encode_into(&(APPEND_PROTOCOL, claims), out),
    }
}

fn decode(handshake: &[u8]) -> io::Result<(String, PeerClaims)> {
    match codec::decode(handshake) {
        Ok((protocol, claims, epoch)) => Ok((protocol, PeerClaims { epoch: Some(epoch), ..claims })),
        Err(_) => codec::decode(handshake),
    }
}

/// Performs the client side of the handshake. Returns once the peer has accepted the caller.
pub async fn send_handshake(frames: &mut FramedIo, claims: &PeerClaims) -> Result<(), Status> {
    let to_status = |error: io::Error| Status::unavailable(error.to_string());
    frames.put(|out| encode(claims, out)).map_err(to_status)?;
    frames.send().await.map_err(to_status)?;
    let reply = frames.next_frame().await.map_err(to_status)?;
    let reply = reply.ok_or_else(|| Status::unavailable("the peer closed the connection during the handshake"))?;
    let reply: HandshakeReply = codec::decode(&reply).map_err(to_status)?;
    reply.map_err(|(code, reason)| Status::new(Code::from_i32(code), reason))?;
    frames.set_bytes_max(MESSAGE_BYTES_MAX);
    Ok(())
}

/// Performs the server side of the handshake. Returns whether the caller was accepted, or an error if it is malformed.
pub async fn accept_handshake(
    frames: &mut FramedIo,
    check: impl FnOnce(&PeerClaims) -> Result<(), Status>,
) -> io::Result<bool> {
    let Some(handshake) = frames.next_frame().await? else { return Ok(false) };
    let (protocol, claims) = decode(&handshake)?;
    if protocol != APPEND_PROTOCOL {
        return Err(codec::corrupt(format!("unsupported connection purpose {protocol:?}")));
    }
    let reply: HandshakeReply = check(&claims).map_err(|status| (status.code().into(), status.message().to_owned()));
    frames.put(|out| codec::encode_into(&reply, out))?;
    frames.send().await?;
    frames.set_bytes_max(MESSAGE_BYTES_MAX);
    Ok(reply.is_ok())
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn frames(socket: DuplexStream) -> FramedIo {
        FramedIo::new(Box::new(socket), BytesMut::new(), HANDSHAKE_BYTES_MAX)
    }

    fn claims() -> PeerClaims {
        let from = Some(1);
        let to = Some(2);
        let disk = Some(u64::MAX);
        let secret = "s".repeat(64);
        PeerClaims {
            secret,
            cluster: None,
            lease_ms: Some(500),
            from,
            to,
            from_disk: disk,
            to_disk: disk,
            epoch: Some(3),
        }
    }

    #[tokio::test]
    async fn an_accepted_caller_may_send_larger_frames() {
        let (client, server) = duplex(1 << 20);
        let mut client = frames(client);
        let mut server = frames(server);
        let expected = claims();
        let accept = accept_handshake(&mut server, |sent| {
            assert!(*sent == expected);
            Ok(())
        });
        let sent = claims();
        let (result, is_accepted) = tokio::join!(send_handshake(&mut client, &sent), accept);
        assert!(result.is_ok() && is_accepted.unwrap());
        client
            .put(|out| {
                out.extend_from_slice(&[0; HANDSHAKE_BYTES_MAX * 2]);
                Ok(())
            })
            .unwrap();
        client.send().await.unwrap();
        assert_eq!(server.next_frame().await.unwrap().map(|frame| frame.len()), Some(HANDSHAKE_BYTES_MAX * 2));
    }

    #[tokio::test]
    async fn a_refusal_comes_with_its_code_and_text() {
        let (client, server) = duplex(1 << 16);
        let mut client = frames(client);
        let mut server = frames(server);
        let claims = claims();
        let accept = accept_handshake(&mut server, |_| Err(Status::permission_denied("not you")));
        let (error, is_accepted) = tokio::join!(send_handshake(&mut client, &claims), accept);
        let error = error.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::PermissionDenied, "not you"));
        assert!(!is_accepted.unwrap());
    }

    #[tokio::test]
    async fn an_invalid_handshake_is_not_answered() {
        let foreign = codec::encode(&("roost.append.0", claims())).unwrap();
        let length = u32::try_from(foreign.len()).unwrap().to_be_bytes();
        for bytes in [&[&length[..], &foreign].concat()[..], b"\0\0\0\x03abc", b"\0\xff\0\0", b"\0\0\0\0"] {
            let (mut other, socket) = duplex(1 << 16);
            other.write_all(bytes).await.unwrap();
            let mut server = frames(socket);
            assert!(accept_handshake(&mut server, |_| panic!("it was read")).await.is_err(), "{bytes:?}");
            assert_eq!(server.unsent_bytes(), 0);
        }
    }

    #[tokio::test]
    async fn a_peer_that_hangs_up_or_sends_invalid_data_is_unavailable() {
        for bytes in [&b""[..], b"\0\0\0\x02ab", b"HTTP/1.1 400"] {
            let (client, mut other) = duplex(1 << 16);
            other.write_all(bytes).await.unwrap();
            other.shutdown().await.unwrap();
            let error = send_handshake(&mut frames(client), &claims()).await.unwrap_err();
            assert_eq!(error.code(), Code::Unavailable, "{bytes:?}");
        }
    }
}
