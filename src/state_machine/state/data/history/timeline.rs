//! Relates moments to timestamps.
//!
//! Timestamps follow the clock, except after an election: the new leader starts at its predecessor's bound, which is
//! up to some seconds ahead. During this *lead* its timestamps advance slowly until the clock has caught up, so each
//! moment still has its own.

use std::io;

use roost_machine::kv::Txn;

use super::TIMELINE;
use crate::pb::store;
use crate::state::{CommandContext, LOGICAL_BITS, physical_ms};

/// During a lead, timestamps advance at a sixteenth of the clock's speed.
pub const LEAD_TIMESTAMPS_PER_MS: u64 = (1 << LOGICAL_BITS) / 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    pub at_ms: u64,
    /// Later timestamps were issued after the moment.
    pub end_ts: u64,
}

impl store::Timeline {
    pub fn moment(&self, at_ms: u64) -> Moment {
        let next_ms = at_ms.saturating_add(1);
        let lead = self.leads.iter().rfind(|lead| lead.since_ms <= at_ms);
        let next_ts = lead.map_or(0, |lead| lead.first_ts(next_ms)).max(next_ms.saturating_mul(1 << LOGICAL_BITS));
        Moment { at_ms, end_ts: next_ts - 1 }
    }

    /// Returns the first moment that has a timestamp: that at which it was issued, unless the clock of a later leader
    /// was behind.
    pub fn time_of(&self, ts: u64) -> u64 {
        let lead = self.leads.iter().rfind(|lead| lead.start_ms <= physical_ms(ts));
        let in_lead =
            |lead: &store::TsoLead| lead.since_ms + (ts - (lead.start_ms << LOGICAL_BITS)) / LEAD_TIMESTAMPS_PER_MS;
        let later = self.leads.iter().filter(|lead| lead.start_ms > physical_ms(ts));
        later.map(|lead| lead.since_ms).chain(lead.map(in_lead)).fold(physical_ms(ts), u64::min)
    }
}

impl store::TsoLead {
    /// Returns the least timestamp that its leader issues at this time, whatever the clock would give.
    fn first_ts(&self, now_ms: u64) -> u64 {
        let elapsed = now_ms.saturating_sub(self.since_ms).saturating_mul(LEAD_TIMESTAMPS_PER_MS);
        self.start_ms.saturating_mul(1 << LOGICAL_BITS).saturating_add(elapsed)
    }
}

/// Begins the history, unless it has begun.
pub(crate) fn begin(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if ctx.rules.keeps_history() && TIMELINE.get(ctx.txn, &())?.is_none() {
        TIMELINE.put(ctx.txn, &(), &store::Timeline { since_ms: ctx.now_ms, leads: Vec::new() });
    }
    Ok(())
}

/// Makes the history begin anew, because the state has replaced that of another cluster, which went on without it.
pub fn restart(txn: &mut Txn<'_>) -> io::Result<()> {
    TIMELINE.delete_if_exists(txn, &())
}

/// Recorded times and timestamps stay ahead of a clock that is rewound, so its moments mean nothing until it is back.
/// The present lead lasts even longer.
pub(crate) fn on_rewind(ctx: &mut CommandContext<'_, '_>) -> io::Result<()> {
    if ctx.rules.keeps_history() {
        let timeline = TIMELINE.get_or_default(ctx.txn, &())?;
        TIMELINE.put(ctx.txn, &(), &store::Timeline { since_ms: timeline.since_ms.max(ctx.now_ms), ..timeline });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_moment_before_a_write_lacks_it_although_the_next_leaders_clock_was_behind() {
        let timeline =
            store::Timeline { since_ms: 0, leads: vec![store::TsoLead { since_ms: 5000, start_ms: 13_000 }] };
        let written = 8000 << LOGICAL_BITS;
        assert!(timeline.moment(timeline.time_of(written) - 1).end_ts < written);
    }

    proptest! {
        #[test]
        fn each_timestamp_belongs_to_the_moment_of_its_issue(ahead_ms in 1..4000_u64, at_ms in 0..12_000_u64) {
            let lead = store::TsoLead { since_ms: 5000, start_ms: 5000 + ahead_ms };
            let timeline = store::Timeline { since_ms: 0, leads: vec![lead] };
            let by_clock = at_ms << LOGICAL_BITS;
            let issued = if at_ms < lead.since_ms { by_clock } else { lead.first_ts(at_ms).max(by_clock) };
            prop_assert_eq!(timeline.time_of(issued), at_ms);
            prop_assert!(issued <= timeline.moment(at_ms).end_ts);
            prop_assert!(at_ms == 0 || timeline.moment(at_ms - 1).end_ts < issued);
        }
    }
}
