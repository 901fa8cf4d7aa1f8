//! The steps of a test sequence, with revisions relative to its start, and the proptest strategies that generate them.
//!
//! The alphabet of keys is small, so that requests touch the same keys. It has at most twelve keys: Go sorts up to
//! twelve rows stably, and beyond that the order of rows with equal sort keys is undefined.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use roost::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use roost::pb::etcd::api::request_op::Request;
use roost::pb::etcd::api::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};

/// A revision field that contains this value plus n refers to n revisions after the start of the sequence.
pub const BASE: i64 = 1 << 40;
/// Fields within this distance of [`BASE`] are relative to the start.
pub const BASE_RANGE: i64 = 1 << 20;
/// The first placeholder for a server-assigned lease id. Placeholders are numbered in the order of the grants.
pub const FIRST_AUTO_LEASE: i64 = 7000;
/// The size of a value that no server accepts in one request.
const OVERSIZED_BYTES: usize = 1_600_000;
/// The maximum number of operations that etcd accepts in one transaction.
const OPS_MAX: usize = 128;

#[derive(Clone, Debug)]
pub enum Step {
    Range(RangeRequest),
    Put(PutRequest),
    DeleteRange(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact {
        revision: i64,
        physical: bool,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    /// This lease could expire before the sequence ends, so it is revoked at once.
    GrantBriefly {
        id: i64,
        ttl: i64,
    },
    Revoke {
        id: i64,
    },
    KeepAlive {
        id: i64,
    },
    TimeToLive {
        id: i64,
        keys: bool,
    },
    Leases,
    HashKv {
        revision: i64,
    },
    Watch(WatchCreateRequest),
    /// Cancels the n-th opened watcher, modulo the number of watchers.
    Cancel {
        nth: usize,
    },
    Progress,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    let keys: [&[u8]; 11] = [b"a", b"b", b"aa", b"ab", b"b\0", b"c", b"\0", b"\xff", b"k1", b"k2", b"a\xff"];
    prop_oneof![8 => select(&keys[..3]), 12 => select(&keys)]
}

fn select(keys: &[&[u8]]) -> impl Strategy<Value = Vec<u8>> + use<> {
    proptest::sample::select(keys.iter().map(|key| key.to_vec()).collect::<Vec<_>>())
}

/// Returns a key and a range end: one key, prefixes, ranges (also empty ones), and forms with `\0`.
fn span() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let prefix = |mut end: Vec<u8>| match end.last_mut() {
        Some(last) if *last < 0xff => {
            *last += 1;
            end
        }
        _ => vec![0],
    };
    prop_oneof![
        6 => key().prop_map(|key| (key, Vec::new())),
        3 => key().prop_map(move |key| (key.clone(), prefix(key))),
        3 => (key(), key()),
        2 => key().prop_map(|key| (key, vec![0])),
        2 => Just((vec![0], vec![0])),
    ]
}

/// Like [`span`], and sometimes a span that the servers reject.
fn any_span() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    prop_oneof![60 => span(), 1 => Just((Vec::new(), Vec::new())), 1 => Just((Vec::new(), vec![0]))]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    let values: [&[u8]; 6] = [b"", b"x", b"y", b"zz", b"x\0", b"\xff\xfe"];
    prop_oneof![20 => select(&values), 1 => Just(vec![b'v'; 3000])]
}

/// A revision since the start of the sequence, sometimes slightly before the start or beyond the end.
fn relative_revision() -> impl Strategy<Value = i64> {
    prop_oneof![12 => 0..30_i64, 1 => -3..0_i64, 1 => 200..1000_i64].prop_map(|since| BASE + since)
}

/// The revision of a read: mostly the current one.
fn read_revision() -> impl Strategy<Value = i64> {
    let extreme = prop_oneof![Just(-1), Just(i64::MAX), Just(i64::MIN), Just(1)];
    prop_oneof![6 => Just(0), 6 => relative_revision(), 1 => extreme]
}

fn revision_bound() -> impl Strategy<Value = i64> {
    prop_oneof![12 => Just(0), 2 => relative_revision(), 1 => Just(-1)]
}

fn lease() -> impl Strategy<Value = i64> {
    prop_oneof![6 => 1..4_i64, 1 => Just(FIRST_AUTO_LEASE), 1 => Just(i64::MAX), 1 => Just(-2), 1 => Just(99)]
}

prop_compose! {
    fn range_options()(
        limit in prop_oneof![6 => Just(0), 4 => 1..4_i64, 1 => Just(100), 1 => Just(-1)],
        revision in read_revision(),
        // Unknown sort orders and targets are left out. Roost rejects them as etcd 3.5 does. etcd 3.4 accepts an
        // unknown order and panics on an unknown target.
        sort_order in prop_oneof![2 => Just(0), 5 => 0..3_i32],
        sort_target in prop_oneof![3 => Just(0), 9 => 0..5_i32],
        (serializable, keys_only, count_only) in (any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.15)),
        (min_mod_revision, max_mod_revision) in (revision_bound(), revision_bound()),
        (min_create_revision, max_create_revision) in (revision_bound(), revision_bound()),
    ) -> RangeRequest {
        RangeRequest {
            key: Vec::new(), range_end: Vec::new(), limit, revision, sort_order, sort_target, serializable, keys_only,
            count_only, min_mod_revision, max_mod_revision, min_create_revision, max_create_revision,
        }
    }
}

/// Half of the requests have no options, like most requests in practice.
fn range() -> impl Strategy<Value = RangeRequest> {
    let plain = any_span().prop_map(|(key, range_end)| RangeRequest { key, range_end, ..RangeRequest::default() });
    let full = (any_span(), range_options()).prop_map(|((key, range_end), options)| RangeRequest {
        key,
        range_end,
        ..options
    });
    prop_oneof![1 => plain, 3 => full]
}

fn put() -> impl Strategy<Value = PutRequest> {
    let plain = (key(), value()).prop_map(|(key, value)| PutRequest { key, value, ..PutRequest::default() });
    let flags = (prop::bool::weighted(0.4), prop::bool::weighted(0.15), prop::bool::weighted(0.15));
    // A value together with `ignore_value` is rejected, so the value is often left out.
    let full = (key(), value(), option::weighted(0.6, lease()), flags, any::<bool>()).prop_map(
        |(key, value, lease, (prev_kv, ignore_value, ignore_lease), fit)| PutRequest {
            key,
            value: if ignore_value && fit { Vec::new() } else { value },
            lease: if ignore_lease && fit { 0 } else { lease.unwrap_or(0) },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    );
    let bad = (value(), lease()).prop_map(|(value, lease)| PutRequest { value, lease, ..PutRequest::default() });
    prop_oneof![40 => plain, 60 => full, 1 => bad]
}

fn delete_range() -> impl Strategy<Value = DeleteRangeRequest> {
    (any_span(), any::<bool>()).prop_map(|((key, range_end), prev_kv)| DeleteRangeRequest { key, range_end, prev_kv })
}

fn compare() -> impl Strategy<Value = Compare> {
    let union = prop_oneof![
        3 => (0..4_i64).prop_map(|version| (CompareTarget::Version, TargetUnion::Version(version))),
        2 => prop_oneof![Just(0), relative_revision()]
            .prop_map(|revision| (CompareTarget::Create, TargetUnion::CreateRevision(revision))),
        2 => prop_oneof![Just(0), relative_revision()]
            .prop_map(|since| (CompareTarget::Mod, TargetUnion::ModRevision(since))),
        3 => value().prop_map(|value| (CompareTarget::Value, TargetUnion::Value(value))),
        2 => prop_oneof![Just(0), lease()].prop_map(|lease| (CompareTarget::Lease, TargetUnion::Lease(lease))),
    ];
    let results = [CompareResult::Equal, CompareResult::Greater, CompareResult::Less, CompareResult::NotEqual];
    let result = prop_oneof![40 => proptest::sample::select(results.map(i32::from).to_vec()), 1 => Just(9)];
    // The target is occasionally missing its value, has the value of another target, or does not exist.
    let odd = prop_oneof![30 => Just(None), 1 => (0..7_i32).prop_map(Some)];
    let no_union = prop::bool::weighted(0.03);
    (any_span(), union, result, odd, no_union).prop_map(|((key, range_end), (target, union), result, odd, no_union)| {
        let target = odd.unwrap_or(target.into());
        Compare { key, range_end, result, target, target_union: (!no_union).then_some(union) }
    })
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn simple_op() -> impl Strategy<Value = RequestOp> {
    prop_oneof![
        30 => range().prop_map(|range| op(Request::RequestRange(range))),
        40 => put().prop_map(|put| op(Request::RequestPut(put))),
        20 => delete_range().prop_map(|delete| op(Request::RequestDeleteRange(delete))),
        1 => Just(RequestOp { request: None }),
    ]
}

fn txn() -> impl Strategy<Value = TxnRequest> {
    let branch = |op: BoxedStrategy<RequestOp>| vec(op, 0..4);
    let leaf = (vec(compare(), 0..3), branch(simple_op().boxed()), branch(simple_op().boxed()))
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure });
    leaf.prop_recursive(2, 12, 3, move |inner| {
        let op = prop_oneof![
            3 => simple_op(),
            1 => inner.prop_map(|txn| op(Request::RequestTxn(txn))),
        ]
        .boxed();
        (vec(compare(), 0..3), vec(op.clone(), 0..4), vec(op, 0..3))
            .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
    })
}

/// Removes `ignore_value` and `ignore_lease` from transactions that also delete keys. If an earlier part of the
/// transaction deleted the key, etcd 3.4 panics, and panics again at every restart.
fn sanitize(mut txn: TxnRequest) -> TxnRequest {
    if has_deletes(&txn) {
        clear_ignore_flags(&mut txn);
    }
    txn
}

fn has_deletes(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(_)) => true,
        Some(Request::RequestTxn(txn)) => has_deletes(txn),
        _ => false,
    })
}

fn clear_ignore_flags(txn: &mut TxnRequest) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestPut(put)) => (put.ignore_value, put.ignore_lease) = (false, false),
            Some(Request::RequestTxn(txn)) => clear_ignore_flags(txn),
            _ => {}
        }
    }
}

/// Transactions around the maximum number of operations, which applies in three places.
fn wide_txn() -> impl Strategy<Value = TxnRequest> {
    let count = prop_oneof![Just(OPS_MAX - 1), Just(OPS_MAX), Just(OPS_MAX + 1)];
    let read = |key: &[u8]| op(Request::RequestRange(RangeRequest { key: key.into(), ..RangeRequest::default() }));
    (count, 0..4_u8, key()).prop_map(move |(count, place, key)| {
        let reads = vec![read(&key); count];
        let compares =
            vec![
                Compare { key: key.clone(), target_union: Some(TargetUnion::Version(0)), ..Default::default() };
                count
            ];
        let none = TxnRequest::default();
        match place {
            0 => TxnRequest { success: reads, ..none },
            1 => TxnRequest { failure: reads, ..none },
            2 => TxnRequest { compare: compares, ..none },
            _ => {
                let inner = TxnRequest { success: reads, ..none.clone() };
                TxnRequest { success: vec![op(Request::RequestTxn(inner))], ..none }
            }
        }
    })
}

fn watch() -> impl Strategy<Value = WatchCreateRequest> {
    // Client-chosen watch ids are above those that the server assigns. Only watchers that a compaction cannot cancel
    // get one, because etcd never frees the id of a watcher that a compaction cancelled.
    let start_and_id = prop_oneof![
        5 => Just((0, 0)),
        2 => (101..104_i64).prop_map(|id| (0, id)),
        5 => relative_revision().prop_map(|start| (start, 0)),
        1 => Just((-1, 0)),
    ];
    // Never both filters: the test could not detect when such a watcher has caught up.
    let filters =
        prop_oneof![5 => Just(Vec::new()), 3 => (0..2_i32, 1..3_usize).prop_map(|(filter, n)| vec![filter; n])];
    (any_span(), start_and_id, filters, any::<[bool; 3]>()).prop_map(
        |((key, range_end), (start_revision, watch_id), filters, [progress_notify, prev_kv, fragment])| {
            WatchCreateRequest { key, range_end, start_revision, progress_notify, filters, prev_kv, watch_id, fragment }
        },
    )
}

fn leases() -> impl Strategy<Value = Step> {
    // Long enough that no lease expires within a sequence, even on a machine that hangs for a while.
    let ttl = prop_oneof![8 => 5000..5003_i64, 1 => Just(9_000_000_000), 1 => Just(9_000_000_001), 1 => Just(i64::MAX)];
    let brief = prop_oneof![Just(0), Just(1), Just(2), Just(3), Just(-1), Just(i64::MIN)];
    let id = prop_oneof![10 => lease(), 2 => Just(0)];
    prop_oneof![
        8 => (id, ttl).prop_map(|(id, ttl)| Step::Grant { id, ttl }),
        1 => (4..6_i64, brief).prop_map(|(id, ttl)| Step::GrantBriefly { id, ttl }),
        3 => prop_oneof![lease(), lease(), lease(), Just(0)].prop_map(|id| Step::Revoke { id }),
        2 => prop_oneof![lease(), lease(), Just(0)].prop_map(|id| Step::KeepAlive { id }),
        4 => (prop_oneof![2 => lease(), 1 => Just(0)], any::<bool>())
            .prop_map(|(id, keys)| Step::TimeToLive { id, keys }),
        1 => Just(Step::Leases),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let revision =
        || prop_oneof![12 => relative_revision(), 1 => prop_oneof![Just(0), Just(-1), Just(1), Just(i64::MAX)]];
    let huge = key()
        .prop_map(|key| Step::Put(PutRequest { key, value: vec![b'h'; OVERSIZED_BYTES], ..PutRequest::default() }));
    prop_oneof![
        120 => put().prop_map(Step::Put),
        80 => range().prop_map(Step::Range),
        30 => delete_range().prop_map(Step::DeleteRange),
        80 => txn().prop_map(sanitize).prop_map(Step::Txn),
        4 => wide_txn().prop_map(Step::Txn),
        1 => huge,
        12 => (revision(), any::<bool>()).prop_map(|(revision, physical)| Step::Compact { revision, physical }),
        60 => leases(),
        10 => prop_oneof![Just(0), read_revision()].prop_map(|revision| Step::HashKv { revision }),
    ]
}

fn step_or_watch() -> impl Strategy<Value = Step> {
    prop_oneof![
        380 => step(),
        25 => watch().prop_map(Step::Watch),
        5 => any::<usize>().prop_map(|nth| Step::Cancel { nth }),
        5 => Just(Step::Progress),
    ]
}

/// Returns a sequence of requests. One sequence in four has watchers, which take time: etcd checks watchers that start
/// in the past only ten times a second.
pub fn sequence(steps_max: usize) -> impl Strategy<Value = Vec<Step>> {
    prop_oneof![
        3 => vec(step(), 1..steps_max),
        1 => vec(step_or_watch(), 1..steps_max),
    ]
}
