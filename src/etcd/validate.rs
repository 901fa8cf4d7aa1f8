//! Request validation. The checks run in etcd's order, so a request with several faults gets the same error as there.

use std::collections::{BTreeMap, HashSet};

use roost_state_machine::pb::etcd::api::range_request::{SortOrder, SortTarget};
use roost_state_machine::pb::etcd::api::request_op::Request as Op;
use roost_state_machine::pb::etcd::api::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::error::{
    DUPLICATE_KEY, EMPTY_KEY, EtcdError, INVALID_SORT, KEY_NOT_FOUND, LEASE_PROVIDED, TOO_MANY_OPERATIONS,
    VALUE_PROVIDED,
};

/// Maximum number of compares, or of operations per branch, in a transaction (etcd's `--max-txn-ops`). A nested
/// transaction may use whatever its parent leaves of this limit.
const ETCD_TXN_OPERATIONS_MAX: usize = 128;

pub fn range(request: &RangeRequest) -> Result<(), EtcdError> {
    check(!request.key.is_empty(), EMPTY_KEY)?;
    check(SortOrder::try_from(request.sort_order).is_ok(), INVALID_SORT)?;
    check(SortTarget::try_from(request.sort_target).is_ok(), INVALID_SORT)
}

pub fn put(request: &PutRequest) -> Result<(), EtcdError> {
    check(!request.key.is_empty(), EMPTY_KEY)?;
    check(!request.ignore_value || request.value.is_empty(), VALUE_PROVIDED)?;
    check(!request.ignore_lease || request.lease == 0, LEASE_PROVIDED)
}

pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), EtcdError> {
    check(!request.key.is_empty(), EMPTY_KEY)
}

pub fn txn(request: &TxnRequest) -> Result<(), EtcdError> {
    check_operations(request, ETCD_TXN_OPERATIONS_MAX)?;
    check_duplicates(&request.success)?;
    check_duplicates(&request.failure)?;
    Ok(())
}

fn check(condition: bool, error: EtcdError) -> Result<(), EtcdError> {
    if condition { Ok(()) } else { Err(error) }
}

/// Validates each operation. Nested transactions get the part of `limit` that this level does not use.
fn check_operations(request: &TxnRequest, limit: usize) -> Result<(), EtcdError> {
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    let remaining = limit.checked_sub(count).ok_or(TOO_MANY_OPERATIONS)?;
    check(request.compare.iter().all(|compare| !compare.key.is_empty()), EMPTY_KEY)?;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Op::RequestRange(request)) => range(request)?,
            Some(Op::RequestPut(request)) => put(request)?,
            Some(Op::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Op::RequestTxn(request)) => check_operations(request, remaining)?,
            // etcd returns this error for an empty operation.
            None => return Err(KEY_NOT_FOUND),
        }
    }
    Ok(())
}

/// The keys that one branch, with everything nested in it, may put and delete.
#[derive(Default)]
struct WriteSet<'a> {
    puts: HashSet<&'a [u8]>,
    deleted: Intervals,
}

/// Rejects a key that one execution would put twice, or both put and delete, following etcd's rules. A delete at this
/// level conflicts with any put at this level or below. A delete in a nested transaction conflicts with the puts
/// checked after it. The two branches of a transaction may touch the same keys, because only one runs.
fn check_duplicates(ops: &[RequestOp]) -> Result<WriteSet<'_>, EtcdError> {
    let mut writes = WriteSet::default();
    for op in ops {
        if let Some(Op::RequestDeleteRange(request)) = &op.request {
            writes.deleted.add(&request.key, &request.range_end);
        }
    }
    for op in ops {
        if let Some(Op::RequestTxn(request)) = &op.request {
            let success = check_duplicates(&request.success)?;
            let failure = check_duplicates(&request.failure)?;
            for key in success.puts.iter().chain(&failure.puts) {
                check(!writes.puts.contains(key) && !writes.deleted.contains(key), DUPLICATE_KEY)?;
            }
            writes.puts.extend(success.puts);
            writes.puts.extend(failure.puts);
            writes.deleted.merge(success.deleted);
            writes.deleted.merge(failure.deleted);
        }
    }
    for op in ops {
        if let Some(Op::RequestPut(request)) = &op.request {
            let key = request.key.as_slice();
            check(!writes.deleted.contains(key) && writes.puts.insert(key), DUPLICATE_KEY)?;
        }
    }
    Ok(writes)
}

/// A key set stored as disjoint half-open ranges, mapping each start to its end.
#[derive(Default)]
struct Intervals {
    ranges: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Intervals {
    /// Adds a range in etcd's form; without `end`, it is the single key. etcd takes the end literally here. So `\0`
    /// does not mean "from the key on" but a range without keys, and such a delete never conflicts with a put.
    fn add(&mut self, key: &[u8], end: &[u8]) {
        match end {
            [] => self.insert(key.to_vec(), [key, &[0]].concat()),
            end if end > key => self.insert(key.to_vec(), end.to_vec()),
            _ => {}
        }
    }

    fn insert(&mut self, mut from: Vec<u8>, mut to: Vec<u8>) {
        // Merge all overlapping and adjacent ranges into the new range.
        while let Some((start, end)) = self.ranges.range(..=to.clone()).next_back() {
            if *end < from {
                break;
            }
            let start = start.clone();
            if let Some(end) = self.ranges.remove(&start) {
                to = to.max(end);
            }
            from = from.min(start);
        }
        self.ranges.insert(from, to);
    }

    fn merge(&mut self, other: Intervals) {
        for (from, to) in other.ranges {
            self.insert(from, to);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let mut before = self.ranges.range::<[u8], _>((std::ops::Bound::Unbounded, std::ops::Bound::Included(key)));
        before.next_back().is_some_and(|(_, end)| key < end.as_slice())
    }
}

#[cfg(test)]
mod tests {
    use roost_state_machine::pb::etcd::api::Compare;

    use super::*;

    fn op(request: Op) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    fn put_op(key: &str) -> RequestOp {
        op(Op::RequestPut(PutRequest { key: key.into(), ..Default::default() }))
    }

    fn get(key: &str) -> RequestOp {
        op(Op::RequestRange(RangeRequest { key: key.into(), ..Default::default() }))
    }

    fn gets(count: usize) -> Vec<RequestOp> {
        (0..count).map(|n| get(&n.to_string())).collect()
    }

    fn delete(key: &str, end: &str) -> RequestOp {
        op(Op::RequestDeleteRange(DeleteRangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }))
    }

    fn txn_op(success: Vec<RequestOp>, failure: Vec<RequestOp>) -> RequestOp {
        op(Op::RequestTxn(TxnRequest { success, failure, ..Default::default() }))
    }

    fn nested(success: Vec<RequestOp>) -> RequestOp {
        txn_op(success, vec![])
    }

    fn validate(success: Vec<RequestOp>) -> Result<(), EtcdError> {
        txn(&TxnRequest { success, ..Default::default() })
    }

    #[test]
    fn single_requests_are_refused_in_etcds_order() {
        let request = PutRequest { ignore_value: true, value: b"x".into(), ..Default::default() };
        assert_eq!(put(&request), Err(EMPTY_KEY));
        let request = PutRequest { key: b"k".into(), ignore_lease: true, lease: 3, ..request };
        assert_eq!(put(&request), Err(VALUE_PROVIDED));
        assert_eq!(put(&PutRequest { value: vec![], ..request.clone() }), Err(LEASE_PROVIDED));
        assert_eq!(put(&PutRequest { value: vec![], lease: 0, ..request }), Ok(()));
        let request = RangeRequest { sort_target: 9, ..Default::default() };
        assert_eq!(range(&request), Err(EMPTY_KEY));
        assert_eq!(range(&RangeRequest { key: b"k".into(), ..request }), Err(INVALID_SORT));
        assert_eq!(range(&RangeRequest { key: b"k".into(), sort_order: -1, ..Default::default() }), Err(INVALID_SORT));
        assert_eq!(delete_range(&DeleteRangeRequest { range_end: b"z".into(), ..Default::default() }), Err(EMPTY_KEY));
    }

    /// The expected answers are those of a real etcd 3.4.
    #[test]
    fn operations_are_counted_by_level() {
        assert_eq!(validate(gets(128)), Ok(()));
        assert_eq!(validate(gets(129)), Err(TOO_MANY_OPERATIONS));
        assert_eq!(txn(&TxnRequest { failure: gets(129), ..Default::default() }), Err(TOO_MANY_OPERATIONS));
        assert_eq!(validate(vec![nested(gets(127))]), Ok(()));
        assert_eq!(validate(vec![nested(gets(128))]), Err(TOO_MANY_OPERATIONS));
        assert_eq!(validate(vec![nested(gets(100)), nested(gets(100))]), Ok(()), "siblings do not add up");
        let compare = |count| TxnRequest {
            compare: vec![Compare { key: b"a".into(), ..Default::default() }; count],
            success: vec![nested(gets(100)); 2],
            ..Default::default()
        };
        assert_eq!(txn(&compare(28)), Ok(()));
        assert_eq!(txn(&compare(29)), Err(TOO_MANY_OPERATIONS));
        let unnamed = TxnRequest { compare: vec![Compare::default()], success: gets(129), ..Default::default() };
        assert_eq!(txn(&unnamed), Err(TOO_MANY_OPERATIONS));
        assert_eq!(txn(&TxnRequest { success: gets(1), ..unnamed }), Err(EMPTY_KEY));
        assert_eq!(validate(vec![RequestOp { request: None }]), Err(KEY_NOT_FOUND));
        assert_eq!(validate(vec![nested(vec![]), nested(vec![put_op("")])]), Err(EMPTY_KEY));
    }

    /// The expected answers are those of a real etcd 3.4.
    #[test]
    fn a_key_is_written_once_in_one_execution() {
        let refused = Err(DUPLICATE_KEY);
        assert_eq!(validate(vec![put_op("a"), put_op("a")]), refused);
        assert_eq!(validate(vec![put_op("a"), put_op("a"), put_op("")]), Err(EMPTY_KEY), "later checks come later");
        let branches = TxnRequest { success: vec![put_op("a")], failure: vec![put_op("a")], ..Default::default() };
        assert_eq!(txn(&branches), Ok(()));
        assert_eq!(txn(&TxnRequest { failure: vec![put_op("a"), put_op("a")], ..branches }), refused);
        for pair in [[put_op("a"), delete("a", "")], [delete("a", ""), put_op("a")], [delete("a", "c"), put_op("b")]] {
            assert_eq!(validate(pair.to_vec()), refused);
        }
        assert_eq!(validate(vec![delete("a", ""), delete("a", "")]), Ok(()));
        assert_eq!(validate(vec![delete("a", "\0"), put_op("zz")]), Ok(()));
        assert_eq!(validate(vec![delete("\0", "\0"), put_op("zz")]), Ok(()));
        assert_eq!(validate(vec![delete("c", "a"), put_op("b")]), Ok(()));
        assert_eq!(validate(vec![delete("a", "b"), put_op("b")]), Ok(()));

        let a = || put_op("a");
        let del = || delete("a", "");
        assert_eq!(validate(vec![txn_op(vec![a()], vec![a()])]), Ok(()));
        assert_eq!(validate(vec![a(), nested(vec![a()])]), refused);
        assert_eq!(validate(vec![a(), txn_op(vec![], vec![a()])]), refused);
        assert_eq!(validate(vec![nested(vec![a()]), txn_op(vec![], vec![a()])]), refused);
        assert_eq!(validate(vec![a(), txn_op(vec![], vec![del()])]), refused);
        assert_eq!(validate(vec![nested(vec![del()]), a()]), refused);
        assert_eq!(validate(vec![del(), nested(vec![a()])]), refused);
        assert_eq!(validate(vec![nested(vec![del()]), nested(vec![a()])]), refused);
        assert_eq!(validate(vec![nested(vec![a()]), nested(vec![del()])]), Ok(()), "etcd looks back only");
        assert_eq!(validate(vec![txn_op(vec![a()], vec![del()])]), Ok(()));
        assert_eq!(validate(vec![txn_op(vec![del()], vec![a()])]), Ok(()));
        assert_eq!(validate(vec![txn_op(vec![nested(vec![a()])], vec![delete("a", "b")])]), Ok(()));
    }

    #[test]
    fn intervals_hold_exactly_what_was_added() {
        let ranges = [("d", "f"), ("a", "b"), ("f", "h"), ("m", ""), ("c", "e"), ("x", "k"), ("b", "b"), ("g", "k")];
        let mut intervals = Intervals::default();
        for (count, (from, to)) in ranges.iter().enumerate() {
            intervals.add(from.as_bytes(), to.as_bytes());
            for key in "a b bb c d e f g h i k l m mm x z".split(' ') {
                let added = ranges.iter().take(count + 1);
                let within =
                    |(from, to): &(&str, &str)| if to.is_empty() { key == *from } else { *from <= key && key < *to };
                let expected = added.clone().any(within);
                assert_eq!(intervals.contains(key.as_bytes()), expected, "{key} after {count}");
            }
        }
        assert_eq!(intervals.ranges.len(), 3);
    }
}
