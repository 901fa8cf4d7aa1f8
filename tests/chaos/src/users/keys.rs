//! Users of the etcd API's keys: those who write and read a few, and those who watch them. Values are numbers, and none
//! is written twice.

use roost_state_machine::pb::etcd::api::auth_client::AuthClient;
use roost_state_machine::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost_state_machine::pb::etcd::api::kv_client::KvClient;
use roost_state_machine::pb::etcd::api::watch_client::WatchClient;
use roost_state_machine::pb::etcd::api::watch_request::RequestUnion;
use roost_state_machine::pb::etcd::api::*;
use roost_state_machine::pb::etcd::kv::KeyValue;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::Streaming;

use super::session::{Failure, Outcome, Session, call, without_status};
use super::{SHORT_TIMEOUT, User, goal};
use crate::history::{Access, Answer, Fact, Id, KeyEvent, Object, Request, Sequence, Value, Work};
use crate::site::login::Login;
use crate::support::config::SECRET;

const NODE_KEYS: &str = "by-dev/meta/streamingnode-meta/wal/users/";
/// The share of values that are padded, so that the Raft log is purged and RocksDB flushes within a run.
const LARGE_SHARE: f64 = 0.03;
const LARGE_BYTES: usize = 60 << 10;

without_status!(AuthenticateResponse, RangeResponse, PutResponse, DeleteRangeResponse, TxnResponse);

/// Returns the name of a key or a prefix in this run.
pub fn path(user: &User, name: &str) -> String {
    format!("{}{name}", if user.site.setup.has_node_keys { NODE_KEYS } else { "" })
}

fn all_keys(user: &User) -> (Vec<u8>, Vec<u8>) {
    (path(user, "key/").into(), path(user, "key0").into())
}

fn encode(value: u64) -> Vec<u8> {
    let is_large = (value as f64 * std::f64::consts::PI).fract() < LARGE_SHARE;
    format!("{value:<width$}", width = if is_large { LARGE_BYTES } else { 0 }).into()
}

fn number(bytes: &[u8]) -> Option<u64> {
    std::str::from_utf8(bytes).ok()?.rsplit('/').next()?.trim_end().parse().ok()
}

fn value_of(row: Option<&KeyValue>) -> Value {
    number(&row?.value)
}

fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Returns a session at the etcd API.
pub async fn log_in(user: &User) -> Session {
    let mut session = user.session(Login::secret(), SHORT_TIMEOUT);
    let attempt = async || {
        call!(session, AuthClient::authenticate, AuthenticateRequest { name: "root".into(), password: SECRET.into() })
    };
    let token = user.history.insist(goal("a client logs in", Work::Metadata, SHORT_TIMEOUT), attempt).await.token;
    session.login = Login::token(token);
    session
}

pub async fn write_and_read(user: &User) {
    let session = log_in(user).await;
    let mut expected = None;
    while user.pause().await {
        let attempt = async || {
            let new = user.history.next_id();
            let access = match rand::random_range(0..10) {
                0..4 => Access::Read,
                4..7 => Access::Write(Some(new)),
                7..9 => Access::Swap { expected, new },
                _ => Access::Write(None),
            };
            let found = use_key(user, &session, user.crowd.key.next(&user.history), access).await?.0;
            expected = if let Access::Write(value) = access { value } else { found };
            Ok::<_, Failure>(())
        };
        user.history.insist(goal("a key is used", Work::Metadata, SHORT_TIMEOUT), attempt).await;
    }
}

/// Returns the value before the call, and the revision after it.
async fn use_key(user: &User, session: &Session, key: Id, access: Access) -> Outcome<(Value, i64)> {
    let order = user.history.call(Request::Allocate(Sequence::Revisions));
    let request = Request::Access(Object::Key(key), access);
    let name = path(user, &format!("key/{key}")).into();
    let (found, revision) = user.record(request, send(session, name, access), |reply| Answer::Found(reply.0)).await?;
    let value = match access {
        Access::Write(value) => value,
        Access::Swap { expected, new } if expected == found => Some(new),
        _ => found,
    };
    let place = revision.unsigned_abs() * 2;
    order.answer(Answer::Numbers(place + u64::from(value == found)..place + 1));
    if value != found {
        user.history.learn(Fact::Wrote(KeyEvent { revision, key, value }));
    }
    Ok((found, revision))
}

async fn send(session: &Session, key: Vec<u8>, access: Access) -> Outcome<(Value, i64)> {
    Ok(match access {
        Access::Write(Some(value)) => {
            let reply = call!(session, KvClient::put, PutRequest { key, value: encode(value), prev_kv: true })?;
            (value_of(reply.prev_kv.as_ref()), revision(reply.header.as_ref()))
        }
        Access::Write(None) => {
            let reply = call!(session, KvClient::delete_range, DeleteRangeRequest { key, prev_kv: true })?;
            (value_of(reply.prev_kvs.first()), revision(reply.header.as_ref()))
        }
        Access::Swap { expected, new } => {
            let reply = call!(session, KvClient::txn, swap(key, expected, new))?;
            let found = match reply.responses.first().and_then(|response| response.response.as_ref()) {
                Some(response_op::Response::ResponseRange(range)) => value_of(range.kvs.first()),
                _ => expected,
            };
            (found, revision(reply.header.as_ref()))
        }
        _ => {
            let reply = call!(session, KvClient::range, RangeRequest { key })?;
            (value_of(reply.kvs.first()), revision(reply.header.as_ref()))
        }
    })
}

/// Writes `new` if the value is `expected`, and otherwise reads it.
fn swap(key: Vec<u8>, expected: Value, new: u64) -> TxnRequest {
    let (target, union) = match expected {
        Some(value) => (CompareTarget::Value, TargetUnion::Value(encode(value))),
        None => (CompareTarget::Create, TargetUnion::CreateRevision(0)),
    };
    let put = PutRequest { key: key.clone(), value: encode(new), ..Default::default() };
    let get = RangeRequest { key: key.clone(), ..Default::default() };
    let result = CompareResult::Equal.into();
    TxnRequest {
        compare: vec![Compare { key, result, target: target.into(), target_union: Some(union), ..Default::default() }],
        success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
        failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
    }
}

pub async fn read_all(user: &User, session: &Session) -> Outcome<Vec<(Id, u64)>> {
    let (key, range_end) = all_keys(user);
    let reply = call!(session, KvClient::range, RangeRequest { key, range_end })?;
    Ok(reply.kvs.iter().filter_map(|row| number(&row.key).zip(number(&row.value))).collect())
}

struct Watcher {
    id: Id,
    /// The revision of the last event.
    position: i64,
    stream: Option<Streaming<WatchResponse>>,
}

/// Follows all keys, on another node whenever its stream ends. Its own writes show how far it must have come.
pub async fn watch(user: &User) {
    let session = log_in(user).await;
    let mut watcher = None;
    while user.pause().await {
        let key = user.history.next_id();
        let mark = async || use_key(user, &session, key, Access::Write(Some(user.history.next_id()))).await;
        let (_, revision) = user.history.insist(goal("a key is written", Work::Metadata, SHORT_TIMEOUT), mark).await;
        let watcher = watcher.get_or_insert_with(|| {
            user.history.learn(Fact::Watching { watcher: key, after: revision });
            Watcher { id: key, position: revision, stream: None }
        });
        let follow = async || watcher.follow(user, &session, revision).await;
        user.history.insist(goal("a watcher gets its events", Work::Metadata, SHORT_TIMEOUT), follow).await;
    }
}

impl Watcher {
    async fn follow(&mut self, user: &User, session: &Session, revision: i64) -> Outcome<()> {
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.open(user, session).await?,
        };
        while self.position < revision {
            let message = timeout(SHORT_TIMEOUT, stream.message()).await;
            let Ok(Ok(Some(message @ WatchResponse { canceled: false, .. }))) = message else {
                if let Ok(Ok(Some(WatchResponse { compact_revision: 1.., .. }))) = message {
                    self.position = revision;
                    user.history.learn(Fact::Watching { watcher: self.id, after: revision });
                }
                return Err(Failure::NotYet(format!("after revision {}: {message:?}", self.position)));
            };
            for row in message.events.iter().filter_map(|event| event.kv.as_ref()) {
                let key = number(&row.key).unwrap_or_default();
                let event = KeyEvent { revision: row.mod_revision, key, value: number(&row.value) };
                user.history.learn(Fact::Watched { watcher: self.id, event });
                self.position = row.mod_revision;
            }
        }
        self.stream = Some(stream);
        Ok(())
    }

    async fn open(&self, user: &User, session: &Session) -> Outcome<Streaming<WatchResponse>> {
        let start_revision = self.position + 1;
        let (key, range_end) = all_keys(user);
        let create = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        session.move_on();
        call!(session, WatchClient::watch, tokio_stream::once(request).chain(tokio_stream::pending()))
    }
}
