//! The power state of a simulated node: what its operator wants, and what its process does. Every transition is
//! allowed in every state.

use roost_state_machine::pb::sim::Power;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PowerState {
    /// Incremented whenever the process ends. Connections from an earlier generation are reset.
    pub generation: u64,
    /// Whether the supervisor starts a process that has ended.
    pub wanted: bool,
    /// Whether there is a process.
    pub on: bool,
    pub paused: bool,
    /// Whether the process is shutting down gracefully.
    pub stopping: bool,
    /// Whether the node neither accepts nor keeps connections.
    pub port_closed: bool,
}

impl PowerState {
    pub fn running() -> Self {
        PowerState { wanted: true, on: true, ..PowerState::default() }
    }

    pub fn switch(&mut self, power: Power) {
        match power {
            Power::Unspecified => {}
            Power::Running => *self = PowerState { wanted: true, on: true, paused: false, ..*self },
            Power::Paused => self.paused = self.on || self.wanted,
            Power::Stopped => *self = PowerState { wanted: false, paused: false, stopping: self.on, ..*self },
            Power::Crashed => {
                self.wanted = false;
                self.end_process();
            }
        }
    }

    /// A node that was switched on during its graceful stop starts again at once.
    pub fn end_process(&mut self) {
        self.generation += u64::from(self.on);
        self.on = self.wanted && self.stopping;
        self.paused &= self.wanted;
        self.stopping = false;
    }

    /// Whether the supervisor has a process to start.
    pub fn awaits_restart(&self) -> bool {
        self.wanted && !self.on && !self.paused
    }

    /// A node that has exited counts as running, because it is not switched off.
    pub fn power(&self) -> Power {
        if self.paused {
            Power::Paused
        } else if self.on || self.wanted {
            Power::Running
        } else {
            Power::Crashed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended_after(switches: &[Power]) -> PowerState {
        let mut state = PowerState::running();
        for power in switches {
            state.switch(*power);
        }
        state.end_process();
        state
    }

    #[test]
    fn the_last_switch_decides_what_follows_the_end_of_a_process() {
        assert!(ended_after(&[]).awaits_restart());
        assert!(!ended_after(&[Power::Paused]).awaits_restart());
        assert!(ended_after(&[Power::Stopped, Power::Running]).on);
        assert_eq!(ended_after(&[Power::Paused, Power::Stopped]).power(), Power::Crashed);
        assert_eq!(ended_after(&[Power::Crashed, Power::Paused]).power(), Power::Crashed);
    }
}
