//! Remembers which proxies demand passwords, as their probes have found.

use std::collections::BTreeMap;

use tokio::sync::watch;

#[derive(Default)]
pub struct PasswordDemand(watch::Sender<Answers>);

#[derive(Default)]
struct Answers {
    /// The listed proxies by client address. `None` until the list has been read.
    proxies: Option<BTreeMap<String, Answer>>,
    /// Whether any proxy checked users when one last answered. It outlasts the proxies, so their restart opens nothing.
    verdict: Option<bool>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Answer {
    Awaited,
    Missing,
    Open,
    ChecksUsers,
}

impl Answers {
    fn having(&self, wanted: Answer) -> impl Iterator<Item = &String> {
        self.proxies.iter().flatten().filter(move |(_, answer)| **answer == wanted).map(|(address, _)| address)
    }

    /// The first proxy to check users settles it. Otherwise a node waits for its first probes, and later for none.
    fn is_settled(&self) -> bool {
        self.verdict.is_some() || self.proxies.is_some() && self.having(Answer::Awaited).next().is_none()
    }
}

impl PasswordDemand {
    pub fn list(&self, addresses: &[String]) {
        self.0.send_modify(|answers| {
            let known = answers.proxies.take().unwrap_or_default();
            let answer = |address: &String| (address.clone(), known.get(address).copied().unwrap_or(Answer::Awaited));
            answers.proxies = Some(addresses.iter().map(answer).collect());
        });
    }

    /// A missing answer does not replace an earlier one.
    pub fn record(&self, address: &str, new: Answer) {
        self.0.send_modify(|answers| {
            let Some(answer) = answers.proxies.as_mut().and_then(|proxies| proxies.get_mut(address)) else { return };
            if new != Answer::Missing || *answer == Answer::Awaited {
                *answer = new;
            }
            let is_demanded = answers.having(Answer::ChecksUsers).next().is_some();
            if is_demanded || new == Answer::Open && answers.having(Answer::Awaited).next().is_none() {
                answers.verdict = Some(is_demanded);
            }
        });
    }

    pub fn is_demanded(&self) -> bool {
        self.0.borrow().verdict == Some(true)
    }

    /// Like [`PasswordDemand::is_demanded`], but a node that has just started first waits for its probes.
    pub async fn await_verdict(&self) -> bool {
        if !self.0.borrow().is_settled() {
            // The sender lives as long as this call.
            let _ = self.0.subscribe().wait_for(Answers::is_settled).await;
        }
        self.is_demanded()
    }

    /// Returns the addresses of the proxies that admit clients without a password.
    pub fn open_proxies(&self) -> Vec<String> {
        self.0.borrow().having(Answer::Open).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_demand_is_awaited_at_the_start_and_lasts_until_the_proxies_are_open() {
        let demand = PasswordDemand::default();
        let verdict = || demand.await_verdict().now_or_never();
        assert_eq!(verdict(), None);
        demand.list(&["a".into(), "b".into()]);
        demand.record("a", Answer::Open);
        assert_eq!(verdict(), None);
        demand.record("b", Answer::ChecksUsers);
        demand.record("b", Answer::Missing);
        demand.record("a", Answer::Open);
        assert_eq!((verdict(), demand.open_proxies()), (Some(true), vec!["a".to_owned()]));
        demand.list(&[]);
        demand.list(&["c".into()]);
        demand.record("c", Answer::Missing);
        assert_eq!(verdict(), Some(true));
        demand.record("c", Answer::Open);
        assert_eq!(verdict(), Some(false));
    }
}
