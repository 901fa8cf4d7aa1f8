//! Tracks the pchannels assigned to one incarnation of a streaming node. Milvus' rules apply: a higher term wins, a
//! removed pchannel cannot be reassigned in the same term, and requests with older terms are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use roost_state_machine::pb::common::WalName;
use roost_state_machine::pb::messages::MessageType;
use roost_state_machine::pb::streaming::{PChannelAccessMode, PChannelInfo, StreamingCode};
use tokio::sync::watch;

use super::message::new_message;
use super::ticks::Ticks;
use super::wal::{Wal, WalError, Wals};
use crate::limits;

/// The pchannels that a streaming node serves or has served under one server id.
#[derive(Debug)]
pub struct ChannelManager {
    server_id: i64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Set once the node crashes or learns that its session expired. All later requests fail.
    closed: bool,
    by_name: BTreeMap<String, Assignment>,
}

#[derive(Debug)]
struct Assignment {
    term: i64,
    /// `None` once the pchannel is removed.
    open: Option<Arc<OpenChannel>>,
}

/// A pchannel that a node has opened under one term.
#[derive(Debug)]
pub struct OpenChannel {
    pub info: PChannelInfo,
    pub server_id: i64,
    pub wal: Arc<Wal>,
    /// The kind in which the WAL was opened.
    pub kind: WalName,
    serving: watch::Sender<bool>,
}

impl OpenChannel {
    /// Waits until the node stops serving the pchannel.
    pub async fn closed(&self) {
        // The sender lives as long as `self`.
        let _ = self.serving.subscribe().wait_for(|serving| !*serving).await;
    }

    pub fn is_closed(&self) -> bool {
        !*self.serving.borrow()
    }

    /// Repeats an append for as long as it lacks time ticks and the pchannel is open.
    pub async fn with_ticks<T>(&self, append: impl Fn() -> Result<T, WalError>) -> Result<T, WalError> {
        let mut grants = self.wal.ticks().grants();
        loop {
            match append() {
                Err(error) if error == Ticks::exhausted() => {}
                outcome => return outcome,
            }
            tokio::select! {
                biased;
                () = self.closed() => return Err(Ticks::exhausted()),
                _ = grants.changed() => {}
            }
        }
    }

    pub async fn append_time_tick(&self) {
        let tick = new_message(MessageType::TimeTick, "", &(), Vec::new());
        // If the WAL is fenced, its new owner appends the next time tick.
        let _ = self.with_ticks(|| self.wal.append(self.info.term, self.server_id, tick.clone())).await;
    }

    pub fn is_read_only(&self) -> bool {
        self.info.access_mode == PChannelAccessMode::PchannelAccessReadonly as i32
    }

    fn close(&self) {
        self.serving.send_replace(false);
    }
}

impl ChannelManager {
    pub fn new(server_id: i64) -> Self {
        ChannelManager { server_id, state: Mutex::default() }
    }

    pub fn server_id(&self) -> i64 {
        self.server_id
    }

    /// Opens the pchannel under a new term, and closes it under the previous term.
    pub fn assign(&self, wals: &Wals, info: &PChannelInfo) -> Result<(), WalError> {
        validate(info)?;
        let mut state = self.lock_if_open()?;
        if let Some(last) = state.by_name.get(&info.name)
            && last.term >= info.term
        {
            return Err(stale_term_error(info, last));
        }
        if state.by_name.len() >= limits::WALS_MAX && !state.by_name.contains_key(&info.name) {
            return Err(WalError::new(StreamingCode::ResourceAcquired, "the simulated node has too many pchannels"));
        }
        let read_only = info.access_mode == PChannelAccessMode::PchannelAccessReadonly as i32;
        let wal = if read_only { wals.get(&info.name) } else { wals.open(&info.name, info.term, self.server_id) }?;
        let kind = wal.kind();
        let open =
            OpenChannel { info: info.clone(), server_id: self.server_id, wal, kind, serving: watch::Sender::new(true) };
        let assignment = Assignment { term: info.term, open: Some(Arc::new(open)) };
        if let Some(Assignment { open: Some(previous), .. }) = state.by_name.insert(info.name.clone(), assignment) {
            previous.close();
        }
        Ok(())
    }

    /// Closes the pchannel, and remembers the term so that a late assignment is ignored.
    pub fn remove(&self, info: &PChannelInfo) -> Result<(), WalError> {
        validate(info)?;
        let mut state = self.lock_if_open()?;
        let count = state.by_name.len();
        match state.by_name.get_mut(&info.name) {
            Some(last) if last.term > info.term || last.term == info.term && last.open.is_none() => {
                return Err(stale_term_error(info, last));
            }
            Some(last) => {
                last.term = info.term;
                if let Some(open) = last.open.take() {
                    open.close();
                }
            }
            None if count < limits::WALS_MAX => {
                state.by_name.insert(info.name.clone(), Assignment { term: info.term, open: None });
            }
            // The map is full. The entry would only guard against a late assignment in the same term.
            None => {}
        }
        Ok(())
    }

    /// Returns the pchannel if it is open under exactly this term.
    pub fn get(&self, info: &PChannelInfo) -> Result<Arc<OpenChannel>, WalError> {
        let state = self.lock_if_open()?;
        let open = state.by_name.get(&info.name).and_then(|assignment| assignment.open.clone());
        let name = &info.name;
        match open {
            None => Err(WalError::new(StreamingCode::ChannelNotExist, format!("{name} is not here"))),
            Some(open) if open.info.term != info.term => {
                let cause = format!("{name} is here under term {} and not {}", open.info.term, info.term);
                Err(WalError::new(StreamingCode::UnmatchedChannelTerm, cause))
            }
            Some(open) => Ok(open),
        }
    }

    /// Returns the open pchannels, sorted by name.
    pub fn served(&self) -> Vec<PChannelInfo> {
        let state = self.state.lock();
        state.by_name.values().filter_map(|assignment| Some(assignment.open.as_ref()?.info.clone())).collect()
    }

    /// Whether the pchannel is open for appends, under any term.
    pub fn writes(&self, name: &str) -> bool {
        let state = self.state.lock();
        state.by_name.get(name).and_then(|assignment| assignment.open.as_ref()).is_some_and(|open| !open.is_read_only())
    }

    pub fn first_open(&self) -> Option<Arc<OpenChannel>> {
        self.state.lock().by_name.values().find_map(|assignment| assignment.open.clone())
    }

    /// Closes all pchannels. Each needs a higher term to be opened again.
    pub fn lose_all(&self) {
        for open in self.state.lock().by_name.values_mut().filter_map(|assignment| assignment.open.take()) {
            open.close();
        }
    }

    /// Closes all pchannels and rejects all later requests.
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        for open in std::mem::take(&mut state.by_name).into_values().filter_map(|assignment| assignment.open) {
            open.close();
        }
    }

    fn lock_if_open(&self) -> Result<parking_lot::MutexGuard<'_, State>, WalError> {
        let state = self.state.lock();
        if state.closed {
            return Err(WalError::new(StreamingCode::OnShutdown, "this life of the node is over"));
        }
        Ok(state)
    }
}

fn validate(info: &PChannelInfo) -> Result<(), WalError> {
    if info.name.is_empty() || info.name.len() > limits::NAME_BYTES_MAX || info.term <= 0 {
        return Err(WalError::new(StreamingCode::InvaildArgument, "a pchannel has a name, and a term above 0"));
    }
    Ok(())
}

fn stale_term_error(info: &PChannelInfo, last: &Assignment) -> WalError {
    let presence = if last.open.is_some() { "here" } else { "gone" };
    let cause = format!("{} is {presence} since term {}: term {} is too late", info.name, last.term, info.term);
    WalError::new(StreamingCode::IgnoredOperation, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(term: i64) -> PChannelInfo {
        PChannelInfo { name: "dml_0".into(), term, access_mode: 0 }
    }

    #[test]
    fn higher_term_wins_and_older_terms_are_ignored() {
        let wals = Wals::with_ticks(true);
        let channels = ChannelManager::new(7);
        channels.assign(&wals, &info(2)).unwrap();
        assert_eq!(channels.assign(&wals, &info(2)).unwrap_err().code, StreamingCode::IgnoredOperation);
        assert_eq!(channels.assign(&wals, &info(1)).unwrap_err().code, StreamingCode::IgnoredOperation);
        assert_eq!(channels.remove(&info(1)).unwrap_err().code, StreamingCode::IgnoredOperation);
        assert_eq!(channels.get(&info(1)).unwrap_err().code, StreamingCode::UnmatchedChannelTerm);
        assert_eq!(channels.served(), [info(2)]);
        channels.assign(&wals, &info(3)).unwrap();
        assert_eq!(channels.served(), [info(3)]);
    }

    #[test]
    fn removed_channel_is_not_reassigned_in_the_same_term() {
        let wals = Wals::with_ticks(true);
        let channels = ChannelManager::new(7);
        channels.assign(&wals, &info(2)).unwrap();
        channels.remove(&info(2)).unwrap();
        assert_eq!(channels.remove(&info(2)).unwrap_err().code, StreamingCode::IgnoredOperation);
        assert_eq!(channels.assign(&wals, &info(2)).unwrap_err().code, StreamingCode::IgnoredOperation);
        assert_eq!(channels.get(&info(2)).unwrap_err().code, StreamingCode::ChannelNotExist);
        channels.assign(&wals, &info(3)).unwrap();
        // Remove a pchannel that was never assigned.
        let other = PChannelInfo { name: "dml_1".into(), ..info(4) };
        channels.remove(&other).unwrap();
        assert_eq!(channels.assign(&wals, &other).unwrap_err().code, StreamingCode::IgnoredOperation);
    }

    #[tokio::test]
    async fn closing_a_channel_notifies_its_users() {
        let wals = Wals::with_ticks(true);
        let channels = ChannelManager::new(7);
        channels.assign(&wals, &info(2)).unwrap();
        let first = channels.get(&info(2)).unwrap();
        channels.assign(&wals, &info(3)).unwrap();
        first.closed().await;
        let second = channels.get(&info(3)).unwrap();
        channels.close();
        second.closed().await;
        assert_eq!(channels.assign(&wals, &info(4)).unwrap_err().code, StreamingCode::OnShutdown);
    }

    #[test]
    fn read_only_assignment_does_not_fence() {
        let wals = Wals::with_ticks(true);
        let reader = ChannelManager::new(7);
        let writer = ChannelManager::new(8);
        writer.assign(&wals, &info(2)).unwrap();
        let mode = PChannelAccessMode::PchannelAccessReadonly as i32;
        reader.assign(&wals, &PChannelInfo { access_mode: mode, ..info(3) }).unwrap();
        let open = writer.get(&info(2)).unwrap();
        assert!(open.wal.append(2, 8, Default::default()).is_ok() && !open.is_read_only());
    }

    #[test]
    fn invalid_requests_are_rejected() {
        let wals = Wals::with_ticks(true);
        let channels = ChannelManager::new(7);
        for wrong in [info(0), info(-1), PChannelInfo { name: String::new(), ..info(1) }] {
            assert_eq!(channels.assign(&wals, &wrong).unwrap_err().code, StreamingCode::InvaildArgument);
            assert_eq!(channels.remove(&wrong).unwrap_err().code, StreamingCode::InvaildArgument);
        }
    }
}
