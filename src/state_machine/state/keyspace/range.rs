//! Range reads, with etcd's limits, sort orders and filters.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use prost::Message;
use roost_machine::kv::Read;

use super::budget::Budget;
use super::error::{KeyspaceError, MvccError};
use super::past::walk_at;
use super::rows::{KeySpan, Revisions, walk};
use crate::pb::etcd::api::range_request::{SortOrder, SortTarget};
use crate::pb::etcd::api::{RangeRequest, RangeResponse, ResponseHeader};
use crate::pb::etcd::kv::KeyValue;

/// Number of rows beyond the limit that are held before the surplus is discarded.
const SORT_SLACK: usize = 256;
pub(super) const KV_FRAMING_BYTES: usize = 8;

pub(super) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..ResponseHeader::default() })
}

pub(super) fn execute(
    read: &dyn Read,
    revisions: Revisions,
    request: &RangeRequest,
    budget: &mut Budget,
) -> Result<RangeResponse, MvccError> {
    if request.key.is_empty() {
        return Err(KeyspaceError::Malformed.into());
    }
    let revision = if request.revision <= 0 { revisions.current } else { request.revision };
    if revision > revisions.current {
        return Err(KeyspaceError::FutureRevision.into());
    }
    if revision < revisions.compacted {
        return Err(KeyspaceError::Compacted.into());
    }
    let plan = RangePlan::new(request, revision == revisions.current)?;
    let mut rows = Collector { plan: &plan, request, kvs: Vec::new(), count: 0, budget };
    let span = KeySpan::new(&request.key, &request.range_end);
    let visit: &mut super::rows::VisitKey<'_, MvccError> = &mut |_, load| {
        rows.budget.charge_key()?;
        rows.count += 1;
        if rows.wants_more() {
            rows.push(load()?)?;
        }
        Ok(ControlFlow::Continue(()))
    };
    if revision == revisions.current {
        walk(read, span, plan.reverse, visit)?;
    } else {
        walk_at(read, span, revision, visit)?;
    }
    let count = rows.count;
    let (kvs, more) = rows.finish();
    Ok(RangeResponse { header: header(revisions.current), kvs, more, count })
}

/// How the rows of a response are selected.
struct RangePlan {
    /// `usize::MAX` without a limit.
    limit: usize,
    /// Whether the first rows are the result, so that the remaining ones need not be loaded.
    stops_at_limit: bool,
    /// The sort target, and whether the order is descending.
    sort: Option<(SortTarget, bool)>,
    /// Whether to scan backwards instead of sorting by descending keys.
    reverse: bool,
}

impl RangePlan {
    fn new(request: &RangeRequest, is_current: bool) -> Result<Self, MvccError> {
        let order = SortOrder::try_from(request.sort_order).map_err(|_| KeyspaceError::Malformed)?;
        let target = SortTarget::try_from(request.sort_target).map_err(|_| KeyspaceError::Malformed)?;
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let reverse = is_current && target == SortTarget::Key && order == SortOrder::Descend;
        let sort = match (target, order) {
            _ if reverse => None,
            // Scans return keys in this order.
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => None,
            (target, order) => Some((target, order == SortOrder::Descend)),
        };
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        // If the request has a sort target but no order, etcd takes the first keys up to the limit and then sorts them.
        let limit_first = order == SortOrder::None && filters == [0; 4];
        Ok(RangePlan { limit, stops_at_limit: sort.is_none() || limit_first, sort, reverse })
    }

    /// Returns the number of rows to keep. One more than the limit shows that there are more.
    fn capacity(&self) -> usize {
        self.limit.saturating_add(1)
    }

    fn compare(&self, a: &KeyValue, b: &KeyValue) -> Ordering {
        let Some((target, descending)) = self.sort else { return Ordering::Equal };
        let order = match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if descending { order.reverse() } else { order }
    }
}

/// The rows collected for a response.
struct Collector<'r> {
    plan: &'r RangePlan,
    request: &'r RangeRequest,
    kvs: Vec<KeyValue>,
    count: i64,
    budget: &'r mut Budget,
}

impl Collector<'_> {
    fn wants_more(&self) -> bool {
        let complete = self.plan.stops_at_limit && self.kvs.len() >= self.plan.capacity();
        !self.request.count_only && !complete
    }

    fn push(&mut self, mut kv: KeyValue) -> Result<(), MvccError> {
        let request = self.request;
        let outside = |revision: i64, min: i64, max: i64| (max != 0 && revision > max) || (min != 0 && revision < min);
        if outside(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            || outside(kv.create_revision, request.min_create_revision, request.max_create_revision)
        {
            return Ok(());
        }
        let by_value = matches!(self.plan.sort, Some((SortTarget::Value, _)));
        if request.keys_only && !by_value {
            kv.value = Vec::new();
        }
        self.budget.charge_bytes(wire_size(&kv))?;
        self.kvs.push(kv);
        if self.kvs.len() >= self.plan.capacity().saturating_mul(2).saturating_add(SORT_SLACK) {
            self.sort();
            self.truncate(self.plan.capacity());
        }
        Ok(())
    }

    fn sort(&mut self) {
        if self.plan.sort.is_some() {
            let plan = self.plan;
            // The sort is stable, so ties stay in ascending key order in both directions.
            self.kvs.sort_by(|a, b| plan.compare(a, b));
        }
    }

    fn truncate(&mut self, length: usize) {
        while self.kvs.len() > length {
            if let Some(kv) = self.kvs.pop() {
                self.budget.refund(wire_size(&kv));
            }
        }
    }

    /// Returns the rows, and whether there are more.
    fn finish(mut self) -> (Vec<KeyValue>, bool) {
        self.sort();
        let more = self.kvs.len() > self.plan.limit;
        self.truncate(self.plan.limit);
        if self.request.keys_only {
            for kv in &mut self.kvs {
                kv.value = Vec::new();
            }
        }
        (self.kvs, more)
    }
}

/// Returns the size of a row in the response, with its tag and length.
fn wire_size(kv: &KeyValue) -> usize {
    kv.encoded_len() + KV_FRAMING_BYTES
}
