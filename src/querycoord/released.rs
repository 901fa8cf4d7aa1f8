//! Answers a release when proxies have forgotten the delegators, none of these searches the data, and query nodes have
//! given up its memory.

use std::collections::BTreeSet;
use std::io;

use roost_core::cluster::call::Call;
use roost_core::cluster::call_error::CallError;
use roost_core::cluster::replica;
use roost_core::state::View;

use super::QueryCoord;
use super::release::until;
use super::serving::ServingStatus;
use crate::limits;

/// The data that a call has released.
struct ReleasedData {
    collection: i64,
    /// Empty: the whole collection.
    partitions: Vec<i64>,
    /// The segments of these partitions that query nodes had.
    segments: BTreeSet<i64>,
}

impl ReleasedData {
    fn read(view: &View<'_>, board: &ServingStatus, collection: i64, partitions: Vec<i64>) -> io::Result<Self> {
        let mut segments = BTreeSet::new();
        for copy in board.of(collection).copies.iter().filter(|_| !partitions.is_empty()) {
            if view.segments().get(copy.segment)?.is_some_and(|row| partitions.contains(&row.partition_id)) {
                segments.insert(copy.segment);
            }
        }
        Ok(ReleasedData { collection, partitions, segments })
    }

    /// Returns how many delegators and segments are left. None are if a later call has loaded the data again.
    fn left(&self, view: &View<'_>, board: &ServingStatus) -> io::Result<usize> {
        let distribution = board.of(self.collection);
        Ok(match view.load(self.collection)? {
            None => {
                let reported = distribution.copies.len() + distribution.delegators.len();
                // A running load is in no report yet.
                reported.max(usize::from(!board.is_settled(self.collection)))
            }
            Some(load) if self.partitions.is_empty() || self.partitions.iter().any(|id| load.holds(*id)) => 0,
            Some(_) => {
                let copies = distribution.copies.iter().filter(|copy| self.segments.contains(&copy.segment));
                copies.count() + board.searching(self.collection, &self.partitions)
            }
        })
    }
}

impl QueryCoord {
    /// Must run on the leader, after it has applied the release. Without partitions, it is that of the collection.
    pub(super) async fn wait_for_release(
        &self,
        call: &Call,
        collection: i64,
        partitions: Vec<i64>,
    ) -> Result<(), CallError> {
        if let Some(proxy) = self.proxies.wait_processed(call.answer_by()).await {
            return Err(CallError::unfinished(format!("proxy {proxy} has not confirmed the release"), proxy));
        }
        if !self.metastore.local_view()?.streaming()?.ever_enabled {
            return Ok(());
        }
        match self.unreleased(call, collection, partitions).await {
            Ok(None) => Ok(()),
            Ok(Some((why, step))) => Err(CallError::unfinished(format!("the release continues, but {why}"), step)),
            // Not `NotLeader`, which would tell the caller that nothing was done.
            Err(failure) => Err(CallError::Retry(replica::Error::Unknown(failure.to_string()))),
        }
    }

    /// Waits while the release advances. Returns what keeps it from its end, and how much is left.
    async fn unreleased(
        &self,
        call: &Call,
        collection: i64,
        partitions: Vec<i64>,
    ) -> Result<Option<(String, i64)>, CallError> {
        let term = self.serving.ask(|state| state.term()).await?;
        self.wait_for_first_round(call).await?;
        let board = self.serving.board.clone();
        let read = move |view: &View<'_>| Ok(ReleasedData::read(view, &board, collection, partitions)?);
        let released = self.metastore.list(call, read).await?;
        let board = &self.serving.board;
        let count = || -> Result<usize, CallError> { Ok(released.left(&self.metastore.local_view()?, board)?) };
        let mut left = count()?;
        if left > 0 {
            self.serving.ask(move |state| state.await_target(collection)).await?;
        }
        while left > 0 {
            let has_advanced = || !count().is_ok_and(|now| now >= left);
            if !board.wait(until(call, Some(limits::SERVING_CHANGE_WAIT)), has_advanced).await {
                let why = board.obstacle(collection).map(|why| format!(": {why}")).unwrap_or_default();
                let why = format!("query nodes still have {left} of its segments and channels{why}");
                return Ok(Some((why, i64::try_from(left).unwrap_or(i64::MAX))));
            }
            left = count()?;
        }
        // The end of a term clears the reports too.
        let (now, unheard) = self.serving.ask(move |state| (state.term(), state.unheard_delegator(collection))).await?;
        if now != term {
            return Err(replica::Error::NotLeader.into());
        }
        Ok(unheard.map(|node| (format!("node {node} has not reported what it searches"), 0)))
    }
}
