//! Tests both sides of an append connection over an in-memory pipe.

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use futures::{FutureExt, StreamExt, stream};
use openraft::raft::StreamAppendError;
use proptest::prelude::*;
use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::service::serve_requests;
use super::*;
use crate::network::MESSAGE_BYTES_MAX;
use crate::record;
use crate::types::{CommandKind, CommittedLeaderId, LogCommand, LogEntry, LogId, Payload, Vote};

const STALL_TIMEOUT: Duration = Duration::from_secs(1);

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(7), index)
}

/// Returns an append of the entry at `index`, with a command of `bytes` bytes.
fn append(index: u64, bytes: usize) -> Request {
    let command = LogCommand { kind: CommandKind::App, term: 7, proposer: 2, data: vec![b'x'; bytes].into() };
    Request {
        vote: Vote::new_committed(7, 2),
        prev_log_id: (index > 1).then(|| log_id(index - 1)),
        entries: vec![LogEntry { log_id: log_id(index), payload: Payload::Normal(command) }],
        leader_commit: None,
    }
}

fn frames(socket: DuplexStream) -> FramedIo {
    FramedIo::new(Box::new(socket), BytesMut::new(), MESSAGE_BYTES_MAX)
}

fn bytes_of(put: impl FnOnce(&mut FramedIo)) -> Vec<u8> {
    let (mut other, socket) = duplex(1 << 20);
    let mut ours = frames(socket);
    put(&mut ours);
    ours.send().now_or_never().unwrap().unwrap();
    drop(ours);
    let mut bytes = Vec::new();
    tokio::io::AsyncReadExt::read_to_end(&mut other, &mut bytes).now_or_never().unwrap().unwrap();
    bytes
}

/// The answer of a peer that has everything up to the last entry.
async fn accept(request: Request) -> AppendReply {
    Ok(Ok(request.entries.last().map(|entry| entry.log_id)))
}

fn connect_future(socket: DuplexStream) -> ConnectFuture {
    async { Ok(frames(socket)) }.boxed()
}

/// Returns a connection to a peer that runs `peer` for each request.
async fn connect_to<F>(peer: impl Fn(Request) -> F + Send + 'static) -> AppendConnection
where
    F: Future<Output = AppendReply> + Send + 'static,
{
    let (ours, theirs) = duplex(1 << 16);
    tokio::spawn(serve_requests(frames(theirs), peer));
    let mut conn = AppendConnection::default();
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    conn
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn golden_bytes_of_requests_and_answers() {
    let sent = bytes_of(|frames| put_request(frames, &append(300, 2)).unwrap());
    let head = "01070102010107fb2b0100";
    let entry = "010000000000000007000000000000012c01000000000000000700000000000000027878";
    assert_eq!(hex(&sent), format!("000000370000000b{head}00000024{entry}"));
    let answer: AppendReply = Ok(Ok(Some(log_id(300))));
    assert_eq!(hex(&record::encode(&answer).unwrap()), "0100000107fb2c01");
}

#[tokio::test]
async fn every_append_is_acknowledged_and_the_connection_stays_open() {
    let mut conn = connect_to(accept).await;
    for first in [1, 101] {
        let requests = stream::iter((first..first + 100).map(|index| append(index, 1000)));
        let answers: Vec<_> = AppendStream::new(&mut conn, requests, STALL_TIMEOUT).collect().await;
        assert!(answers.len() <= 100);
        assert_eq!(answers.last().unwrap().as_ref().unwrap(), &Ok(Some(log_id(first + 99))));
        conn.open(None, STALL_TIMEOUT, || panic!("it is open")).await.unwrap();
    }
}

#[tokio::test]
async fn a_rejection_ends_the_stream_but_not_the_connection() {
    async fn conflict_at_two(request: Request) -> AppendReply {
        match request.prev_log_id {
            Some(id) if id.index() == 1 => Ok(Err(StreamAppendError::Conflict(id))),
            _ => accept(request).await,
        }
    }
    let mut conn = connect_to(conflict_at_two).await;
    let requests = stream::iter((1..5).map(|index| append(index, 1)));
    let answers: Vec<_> = AppendStream::new(&mut conn, requests, STALL_TIMEOUT).collect().await;
    assert_eq!(answers.last().unwrap().as_ref().unwrap(), &Err(StreamAppendError::Conflict(log_id(1))));
    // Answers to later requests of that stream are ignored.
    conn.open(None, STALL_TIMEOUT, || panic!("it is open")).await.unwrap();
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(9, 1)]), STALL_TIMEOUT);
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(9))));
    assert!(answers.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_does_not_answer_is_cut_off_and_connected_to_again() {
    let (ours, theirs) = duplex(1 << 16);
    let mut conn = AppendConnection::default();
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    let begin = Instant::now();
    let requests = stream::iter([append(1, 1)]).chain(stream::pending());
    let answers: Vec<_> = AppendStream::new(&mut conn, requests.boxed(), STALL_TIMEOUT).collect().await;
    assert!(answers.len() == 1 && answers[0].is_err(), "{answers:?}");
    let waited = begin.elapsed();
    assert!((STALL_TIMEOUT..STALL_TIMEOUT * 2).contains(&waited), "{waited:?}");
    assert!(matches!(conn, AppendConnection::Closed));
    let (ours, _peer) = duplex(1 << 16);
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    assert!(matches!(conn, AppendConnection::Open(_)));
    drop(theirs);
}

#[tokio::test(start_paused = true)]
async fn silence_without_requests_is_not_an_error() {
    let mut conn = connect_to(accept).await;
    let (requests, queue) = mpsc::unbounded_channel();
    let mut answers = AppendStream::new(&mut conn, UnboundedReceiverStream::new(queue), STALL_TIMEOUT);
    for index in 1..4 {
        assert!(tokio::time::timeout(STALL_TIMEOUT * 5, answers.next()).await.is_err());
        requests.send(append(index, 1)).unwrap();
        assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(index))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_stops_reading_gets_no_more_requests() {
    let (ours, _theirs) = duplex(1 << 16);
    let mut conn = AppendConnection::default();
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    let made = Arc::new(AtomicUsize::new(0));
    let count = made.clone();
    let requests = stream::iter(1..10_000).map(move |index| {
        count.fetch_add(1, Ordering::Relaxed);
        append(index, 1 << 10)
    });
    let mut answers = AppendStream::new(&mut conn, requests, STALL_TIMEOUT);
    assert!(answers.next().await.unwrap().is_err());
    assert_eq!(made.load(Ordering::Relaxed), 1);
}

/// Otherwise an answer would count for a request that the peer has not seen.
#[tokio::test]
async fn a_request_is_created_only_after_the_previous_answer() {
    let (release, held) = tokio::sync::watch::channel(0);
    let mut conn = connect_to(move |request| {
        let mut held = held.clone();
        async move {
            let index = request.entries.last().map_or(0, |entry| entry.log_id.index());
            let _ = held.wait_for(|released| *released >= index).await;
            accept(request).await
        }
    })
    .await;
    let made = Arc::new(AtomicUsize::new(0));
    let count = made.clone();
    let requests = stream::iter(1..4).map(move |index| {
        count.fetch_add(1, Ordering::Relaxed);
        append(index, 1)
    });
    let mut answers = AppendStream::new(&mut conn, requests, STALL_TIMEOUT);
    for index in 1..4 {
        assert!(tokio::time::timeout(Duration::from_millis(20), answers.next()).await.is_err());
        assert_eq!(made.load(Ordering::Relaxed) as u64, index);
        release.send_replace(index);
        assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(index))));
    }
}

#[tokio::test]
async fn a_peer_with_another_disk_on_record_is_connected_to_again() {
    let mut conn = AppendConnection::default();
    let mut peers = Vec::new();
    for (disk, opened) in [(None, true), (None, false), (Some(7), true), (Some(7), false), (Some(8), true)] {
        let (ours, theirs) = duplex(100);
        peers.push(theirs);
        let called = RefCell::new(false);
        conn.open(disk, STALL_TIMEOUT, || {
            called.replace(true);
            connect_future(ours)
        })
        .await
        .unwrap();
        assert_eq!(called.take(), opened, "{disk:?}");
    }
}

#[tokio::test]
async fn a_broken_connection_fails_its_stream_and_is_opened_again() {
    let (ours, theirs) = duplex(1 << 16);
    let mut conn = AppendConnection::default();
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    let (requests, queue) = mpsc::unbounded_channel();
    requests.send(append(1, 1)).unwrap();
    let mut answers = AppendStream::new(&mut conn, UnboundedReceiverStream::new(queue), STALL_TIMEOUT);
    assert!(answers.next().now_or_never().is_none());
    drop(theirs);
    assert!(answers.next().await.unwrap().is_err());
    assert!(answers.next().await.is_none());
    let (ours, theirs) = duplex(1 << 16);
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    // A connection that ends between two streams is detected before it is used.
    drop(theirs);
    let (ours, theirs) = duplex(1 << 16);
    tokio::spawn(serve_requests(frames(theirs), accept));
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(1, 1)]), STALL_TIMEOUT);
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(1))));
}

#[tokio::test(start_paused = true)]
async fn answers_to_an_abandoned_stream_are_ignored() {
    let (release, held) = tokio::sync::watch::channel(false);
    let mut conn = connect_to(move |request| {
        let mut held = held.clone();
        async move {
            let _ = held.wait_for(|released| *released).await;
            accept(request).await
        }
    })
    .await;
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(1, 1)]), STALL_TIMEOUT);
    assert!(tokio::time::timeout(STALL_TIMEOUT / 4, answers.next()).await.is_err());
    conn.open(None, STALL_TIMEOUT, || panic!("it is open")).await.unwrap();
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(2, 1)]), STALL_TIMEOUT);
    assert!(answers.next().now_or_never().is_none());
    release.send_replace(true);
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(2))));
    assert!(answers.next().await.is_none());
    // But the peer must answer in time.
    release.send_replace(false);
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(3, 1)]), STALL_TIMEOUT);
    assert!(answers.next().now_or_never().is_none());
    tokio::time::sleep(STALL_TIMEOUT).await;
    let (ours, _theirs) = duplex(100);
    let opened = RefCell::new(false);
    conn.open(None, STALL_TIMEOUT, || {
        opened.replace(true);
        connect_future(ours)
    })
    .await
    .unwrap();
    assert!(opened.take());
}

#[tokio::test]
async fn a_cancelled_connect_continues_with_the_next_stream() {
    let (connected, connecting) = tokio::sync::oneshot::channel();
    let connecting = connecting.map(|socket| Ok(frames(socket.unwrap()))).boxed();
    let mut conn = AppendConnection::default();
    assert!(conn.open(None, STALL_TIMEOUT, || connecting).now_or_never().is_none());
    let (ours, _theirs) = duplex(100);
    connected.send(ours).unwrap();
    conn.open(None, STALL_TIMEOUT, || panic!("it is being opened")).await.unwrap();
    assert!(matches!(conn, AppendConnection::Open(_)));
}

#[tokio::test]
async fn answers_without_a_request_are_an_error() {
    let (ours, theirs) = duplex(1 << 16);
    let mut conn = AppendConnection::default();
    conn.open(None, STALL_TIMEOUT, || connect_future(ours)).await.unwrap();
    let mut peer = frames(theirs);
    let unexpected: AppendReply = Ok(Ok(None));
    peer.put(|out| codec::encode_into(&unexpected.to_record(), out)).unwrap();
    peer.send().await.unwrap();
    let mut answers = AppendStream::new(&mut conn, stream::pending(), STALL_TIMEOUT);
    assert!(answers.next().await.unwrap().is_err());
}

#[tokio::test]
async fn a_peer_whose_raft_has_stopped_is_unreachable() {
    let mut conn = connect_to(async |_| Err("it has stopped".to_owned())).await;
    let mut answers = AppendStream::new(&mut conn, stream::iter([append(1, 1)]), STALL_TIMEOUT);
    let failed = answers.next().await.unwrap().unwrap_err();
    assert!(matches!(failed, openraft::errors::RPCError::Unreachable(_)), "{failed}");
}

#[tokio::test]
async fn no_more_requests_are_read_than_raft_accepts() {
    let (ours, theirs) = duplex(1 << 20);
    let requested = Arc::new(AtomicUsize::new(0));
    let count = requested.clone();
    tokio::spawn(serve_requests(frames(theirs), move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        std::future::pending()
    }));
    let mut ours = frames(ours);
    for index in 1..200 {
        put_request(&mut ours, &append(index, 1)).unwrap();
    }
    ours.send().await.unwrap();
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    assert_eq!(requested.load(Ordering::Relaxed), 64);
}

#[tokio::test]
async fn an_invalid_request_ends_the_connection() {
    for (bytes, kind) in [
        (&b"\xff\0\0\0"[..], io::ErrorKind::InvalidData),
        (b"\0\0\0\x02ab", io::ErrorKind::InvalidData),
        (b"\0\0\0\0", io::ErrorKind::InvalidData),
        (b"\0\0\0\x20cut off", io::ErrorKind::UnexpectedEof),
    ] {
        let (mut ours, theirs) = duplex(1 << 16);
        ours.write_all(&bytes_of(|frames| put_request(frames, &append(1, 9)).unwrap())).await.unwrap();
        ours.write_all(bytes).await.unwrap();
        ours.shutdown().await.unwrap();
        assert_eq!(serve_requests(frames(theirs), accept).await.unwrap_err().kind(), kind, "{bytes:?}");
    }
}

proptest! {
    #[test]
    fn requests_arrive_as_they_were_sent(entries in proptest::collection::vec(0..2000_usize, 0..20)) {
        let mut sent = append(1, 0);
        sent.entries = entries.iter().zip(1..).flat_map(|(bytes, index)| append(index, *bytes).entries).collect();
        let bytes = bytes_of(|frames| put_request(frames, &sent).unwrap());
        let read = decode_request(Bytes::from(bytes).slice(4..)).unwrap();
        prop_assert_eq!(read.entries, sent.entries);
        prop_assert_eq!((read.vote, read.prev_log_id, read.leader_commit), (sent.vote, sent.prev_log_id, None));
    }

    #[test]
    fn arbitrary_or_damaged_bytes_never_panic(
        bytes in proptest::collection::vec(any::<u8>(), 0..120),
        flip in (any::<prop::sample::Index>(), 1..=255u8),
        cut in any::<prop::sample::Index>(),
    ) {
        let _ = decode_request(bytes.clone().into());
        let _ = record::decode::<AppendReply>(&bytes);
        let mut damaged = bytes_of(|frames| put_request(frames, &append(3, 20)).unwrap())[4..].to_vec();
        let at = flip.0.index(damaged.len());
        damaged[at] ^= flip.1;
        let _ = decode_request(damaged.clone().into());
        damaged.truncate(cut.index(damaged.len()));
        let _ = decode_request(damaged.into());
    }
}

#[tokio::test(start_paused = true)]
async fn replies_are_flushed_through_a_buffering_stream() {
    let (leader, follower) = duplex(1);
    let buffered = FramedIo::new(Box::new(tokio::io::BufWriter::new(follower)), BytesMut::new(), MESSAGE_BYTES_MAX);
    tokio::spawn(serve_requests(buffered, accept));
    let mut leader = frames(leader);
    put_request(&mut leader, &append(1, 1)).unwrap();
    leader.send().await.unwrap();
    assert!(tokio::time::timeout(STALL_TIMEOUT, leader.next_frame()).await.unwrap().unwrap().is_some());
}
