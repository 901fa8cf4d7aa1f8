//! Remembers which proxies demand passwords, as their probes have found.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use tokio::sync::watch;

/// Exists in the data directory while the verdict is that proxies check users.
const DEMAND_FILE: &str = "proxies-check-users";

#[derive(Default)]
pub struct PasswordDemand {
    answers: watch::Sender<Answers>,
    file: Option<PathBuf>,
}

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
    /// Keeps the demand across restarts. Otherwise a stranger could make itself an admin before the proxies are back.
    pub fn stored_in(data_dir: &Path) -> Self {
        let file = data_dir.join(DEMAND_FILE);
        let answers = Answers { proxies: None, verdict: file.exists().then_some(true) };
        PasswordDemand { answers: watch::Sender::new(answers), file: Some(file) }
    }

    fn store(&self, is_demanded: bool) {
        let Some(file) = self.file.as_ref().filter(|file| file.exists() != is_demanded) else { return };
        let stored =
            if is_demanded { File::create(file).and_then(|created| created.sync_all()) } else { fs::remove_file(file) };
        if let Err(error) = stored {
            tracing::warn!(file = %file.display(), %error, "cannot record whether proxies check users");
        }
    }

    pub fn list(&self, addresses: &[String]) {
        self.answers.send_modify(|answers| {
            let known = answers.proxies.take().unwrap_or_default();
            let answer = |address: &String| (address.clone(), known.get(address).copied().unwrap_or(Answer::Awaited));
            answers.proxies = Some(addresses.iter().map(answer).collect());
        });
    }

    /// A missing answer does not replace an earlier one.
    pub fn record(&self, address: &str, new: Answer) {
        self.answers.send_modify(|answers| {
            let Some(answer) = answers.proxies.as_mut().and_then(|proxies| proxies.get_mut(address)) else { return };
            if new != Answer::Missing || *answer == Answer::Awaited {
                *answer = new;
            }
            let is_demanded = answers.having(Answer::ChecksUsers).next().is_some();
            if is_demanded || new == Answer::Open && answers.having(Answer::Awaited).next().is_none() {
                answers.verdict = Some(is_demanded);
                self.store(is_demanded);
            }
        });
    }

    pub fn is_demanded(&self) -> bool {
        self.answers.borrow().verdict == Some(true)
    }

    /// Like [`PasswordDemand::is_demanded`], but a node that has just started first waits for its probes.
    pub async fn await_verdict(&self) -> bool {
        if !self.answers.borrow().is_settled() {
            // The sender lives as long as this call.
            let _ = self.answers.subscribe().wait_for(Answers::is_settled).await;
        }
        self.is_demanded()
    }

    /// Returns the addresses of the proxies that admit clients without a password.
    pub fn open_proxies(&self) -> Vec<String> {
        self.answers.borrow().having(Answer::Open).cloned().collect()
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

    #[test]
    fn a_demand_outlasts_a_restart_until_the_proxies_are_open() {
        let dir = tempfile::tempdir().unwrap();
        let restart = |answer| {
            let demand = PasswordDemand::stored_in(dir.path());
            demand.list(&["a".into()]);
            demand.record("a", answer);
            demand.await_verdict().now_or_never().unwrap()
        };
        let answers = [Answer::Missing, Answer::ChecksUsers, Answer::Missing, Answer::Open, Answer::Missing];
        assert_eq!(answers.map(restart), [false, true, true, false, false]);
    }
}
