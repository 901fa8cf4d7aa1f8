//! Transactions: which branches run, whether they are valid, and their responses. As in etcd, all compares, even in
//! nested transactions, see the key space before the first change.

use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::Read;

use super::budget::Budget;
use super::error::{KeyspaceError, MvccError};
use super::rows::{self, KeySpan, Revisions, walk};
use super::write::Writer;
use super::{lease, range};
use crate::pb::etcd::api::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcd::api::request_op::Request;
use crate::pb::etcd::api::response_op::Response;
use crate::pb::etcd::api::{
    Compare, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use crate::pb::etcd::kv::KeyValue;
use crate::state::engine::limits::{MAX_KEYSPACE_REPLY_BYTES, MAX_TXN_DEPTH, MAX_TXN_OPS};

/// The branch of a transaction that its compares have selected.
struct Branch<'t> {
    succeeded: bool,
    ops: Vec<BranchOp<'t>>,
}

enum BranchOp<'t> {
    Leaf(&'t Request),
    Txn(Branch<'t>),
}

/// Whether no branch of the transaction writes, so that it needs no Raft log entry.
pub fn is_read_only(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(nested)) => is_read_only(nested),
        _ => false,
    })
}

/// Executes a transaction for which [`is_read_only`] holds.
pub(super) fn read(
    read: &dyn Read,
    revisions: Revisions,
    request: &TxnRequest,
    budget: &mut Budget,
) -> Result<TxnResponse, MvccError> {
    let branch = prepare(read, revisions, request, budget)?;
    let mut response = run_branch(&branch, &mut |op| match op {
        Request::RequestRange(range) => Ok(Response::ResponseRange(range::execute(read, revisions, range, budget)?)),
        _ => Err(KeyspaceError::Malformed.into()),
    })?;
    response.header = range::header(revisions.current);
    Ok(response)
}

pub(super) fn write(
    writer: &mut Writer<'_, '_>,
    request: &TxnRequest,
    budget: &mut Budget,
) -> Result<TxnResponse, MvccError> {
    let branch = prepare(writer.read(), writer.revisions(), request, budget)?;
    let mut response = run_branch(&branch, &mut |op| {
        Ok(match op {
            Request::RequestRange(range) => {
                Response::ResponseRange(range::execute(writer.read(), writer.revisions(), range, budget)?)
            }
            Request::RequestPut(put) => Response::ResponsePut(writer.put(put.clone(), budget)?),
            Request::RequestDeleteRange(delete) => Response::ResponseDeleteRange(writer.delete_range(delete, budget)?),
            Request::RequestTxn(_) => return Err(KeyspaceError::Malformed.into()),
        })
    })?;
    response.header = range::header(writer.revisions().current);
    if response.encoded_len() > MAX_KEYSPACE_REPLY_BYTES {
        return Err(KeyspaceError::TooManyKeys.into());
    }
    Ok(response)
}

/// Evaluates the compares and checks the operations of the chosen branches.
fn prepare<'t>(
    read: &dyn Read,
    revisions: Revisions,
    request: &'t TxnRequest,
    budget: &mut Budget,
) -> Result<Branch<'t>, MvccError> {
    let mut ops = 0;
    check_limits(request, 1, &mut ops)?;
    let branch = choose_branch(read, request, budget)?;
    visit_leaves(&branch, &mut |op| check_put(read, op, budget))?;
    visit_leaves(&branch, &mut |op| check_range(revisions, op))?;
    Ok(branch)
}

/// Limits the depth and the number of operations, including branches that will not run.
fn check_limits(request: &TxnRequest, depth: usize, ops: &mut usize) -> Result<(), MvccError> {
    *ops += request.compare.len() + request.success.len() + request.failure.len();
    if depth > MAX_TXN_DEPTH || *ops > MAX_TXN_OPS || request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(KeyspaceError::Malformed.into());
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestTxn(nested)) => check_limits(nested, depth + 1, ops)?,
            Some(_) => {}
            None => return Err(KeyspaceError::Malformed.into()),
        }
    }
    Ok(())
}

fn choose_branch<'t>(read: &dyn Read, request: &'t TxnRequest, budget: &mut Budget) -> Result<Branch<'t>, MvccError> {
    let mut succeeded = true;
    for compare in &request.compare {
        if !eval_compare(read, compare, budget)? {
            succeeded = false;
            break;
        }
    }
    let branch: &[RequestOp] = if succeeded { &request.success } else { &request.failure };
    let mut ops = Vec::with_capacity(branch.len());
    for op in branch {
        ops.push(match &op.request {
            Some(Request::RequestTxn(nested)) => BranchOp::Txn(choose_branch(read, nested, budget)?),
            Some(leaf) => BranchOp::Leaf(leaf),
            None => return Err(KeyspaceError::Malformed.into()),
        });
    }
    Ok(Branch { succeeded, ops })
}

fn visit_leaves(
    branch: &Branch<'_>,
    check: &mut dyn FnMut(&Request) -> Result<(), MvccError>,
) -> Result<(), MvccError> {
    branch.ops.iter().try_for_each(|op| match op {
        BranchOp::Leaf(leaf) => check(leaf),
        BranchOp::Txn(nested) => visit_leaves(nested, check),
    })
}

/// Checks a put before anything runs, against the state before the transaction.
fn check_put(read: &dyn Read, op: &Request, budget: &mut Budget) -> Result<(), MvccError> {
    let Request::RequestPut(PutRequest { key, lease, ignore_value, ignore_lease, .. }) = op else { return Ok(()) };
    if *ignore_value || *ignore_lease {
        budget.charge_key()?;
        rows::current(read, key)?.ok_or(KeyspaceError::KeyNotFound)?;
    }
    if *lease != 0 && !lease::is_active(read, *lease)? {
        return Err(KeyspaceError::LeaseNotFound.into());
    }
    Ok(())
}

/// Checks that a range of a transaction does not request the revision that the transaction creates.
fn check_range(revisions: Revisions, op: &Request) -> Result<(), MvccError> {
    let Request::RequestRange(RangeRequest { revision, .. }) = op else { return Ok(()) };
    if *revision > revisions.current {
        return Err(KeyspaceError::FutureRevision.into());
    }
    if *revision != 0 && *revision < revisions.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    Ok(())
}

fn run_branch(
    branch: &Branch<'_>,
    run: &mut dyn FnMut(&Request) -> Result<Response, MvccError>,
) -> Result<TxnResponse, MvccError> {
    let mut responses = Vec::with_capacity(branch.ops.len());
    for op in &branch.ops {
        let response = match op {
            BranchOp::Leaf(leaf) => run(leaf)?,
            BranchOp::Txn(nested) => Response::ResponseTxn(run_branch(nested, run)?),
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    // etcd leaves the header of a nested transaction empty.
    Ok(TxnResponse { header: Some(ResponseHeader::default()), succeeded: branch.succeeded, responses })
}

/// Whether a compare holds for all its keys.
fn eval_compare(read: &dyn Read, compare: &Compare, budget: &mut Budget) -> Result<bool, MvccError> {
    let mut found = false;
    let mut matched = true;
    walk(read, KeySpan::new(&compare.key, &compare.range_end), false, &mut |_, load| {
        budget.charge_key()?;
        found = true;
        matched = compare_kv(compare, &load()?);
        Ok::<_, MvccError>(if matched { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(if found {
        matched
    } else {
        // A missing value cannot be distinguished from an empty one, so a compare of values does not hold.
        compare.target() != CompareTarget::Value && compare_kv(compare, &KeyValue::default())
    })
}

fn compare_kv(compare: &Compare, kv: &KeyValue) -> bool {
    // An operand that is missing, or that belongs to a different target, counts as zero.
    let operand = compare.target_union.as_ref();
    let ordering = match CompareTarget::try_from(compare.target) {
        Ok(CompareTarget::Version) => kv.version.cmp(&match operand {
            Some(TargetUnion::Version(version)) => *version,
            _ => 0,
        }),
        Ok(CompareTarget::Create) => kv.create_revision.cmp(&match operand {
            Some(TargetUnion::CreateRevision(revision)) => *revision,
            _ => 0,
        }),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&match operand {
            Some(TargetUnion::ModRevision(revision)) => *revision,
            _ => 0,
        }),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&match operand {
            Some(TargetUnion::Lease(lease)) => *lease,
            _ => 0,
        }),
        Ok(CompareTarget::Value) => kv.value.as_slice().cmp(match operand {
            Some(TargetUnion::Value(value)) => value,
            _ => &[],
        }),
        Err(_) => std::cmp::Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
