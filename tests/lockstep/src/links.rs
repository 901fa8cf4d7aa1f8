//! The troubles of the links between hosts.

use std::cell::Cell;

use crate::processes::abort_run;

const RULES_MAX: usize = 1024;

/// Packets from one host to another take up to `delay` nanoseconds longer, or do not arrive if that is `NEVER`.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct LinkRule {
    from: u8,
    to: u8,
    /// Only those of the connections to this port, unless it is 0.
    port: u16,
    delay: u64,
}

pub struct Links {
    count: Cell<usize>,
    rules: [Cell<LinkRule>; RULES_MAX],
}

impl Links {
    pub fn set(&self, rules: &[LinkRule]) {
        if rules.len() > RULES_MAX {
            abort_run("too many rules for links");
        }
        for (slot, rule) in self.rules.iter().zip(rules) {
            slot.set(*rule);
        }
        self.count.set(rules.len());
    }

    pub fn delay(&self, from: u8, to: u8, port: u16) -> u64 {
        let applies = |rule: &LinkRule| rule.from == from && rule.to == to && [0, port].contains(&rule.port);
        self.rules[..self.count.get()].iter().map(Cell::get).filter(applies).map(|rule| rule.delay).max().unwrap_or(0)
    }
}
