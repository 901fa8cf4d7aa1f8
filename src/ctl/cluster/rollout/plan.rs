//! Chooses the pod that a rollout replaces next.

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pod {
    pub name: String,
    pub uid: String,
    pub address: String,
    pub phase: PodPhase,
    /// When the pod last became ready. A change reveals that the pod was unready between two polls.
    pub ready_since: String,
    pub is_outdated: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum PodPhase {
    /// The pod does not exist or is being deleted. Its replacement gets the newest template.
    #[default]
    Absent,
    /// The pod has never run.
    Pending,
    Unready,
    Ready,
}

#[derive(Debug, PartialEq)]
pub enum RolloutStep<'a> {
    Done,
    Replace(&'a Pod),
    Wait(String),
}

/// A pod that has run is replaced only while all other pods are ready. Its own readiness proves nothing: a healthy node
/// is also unready while the cluster has no quorum, and the new template may be broken.
pub fn next_step(pods: &[Pod]) -> RolloutStep<'_> {
    let down: Vec<&str> = pods.iter().filter(|pod| pod.phase != PodPhase::Ready).map(|pod| &*pod.name).collect();
    let outdated = || pods.iter().filter(|pod| pod.is_outdated && pod.phase != PodPhase::Absent);
    let is_replaceable = |pod: &&Pod| pod.phase == PodPhase::Pending || down.iter().all(|name| *name == pod.name);
    if let Some(pod) = outdated().rfind(is_replaceable) {
        return RolloutStep::Replace(pod);
    }
    if down.is_empty() {
        return RolloutStep::Done;
    }
    let mut reason = format!("not ready: {}", down.join(", "));
    let stuck: Vec<&str> = outdated().map(|pod| &*pod.name).filter(|name| down.contains(name)).collect();
    if !stuck.is_empty() {
        reason += &format!("; if the newest template mends them, run: kubectl delete pods {}", stuck.join(" "));
    }
    RolloutStep::Wait(reason)
}

#[cfg(test)]
mod tests {
    use super::PodPhase::{Absent, Pending, Ready, Unready};
    use super::*;

    /// Every combination of phases and templates.
    fn all_states(replicas: u32) -> impl Iterator<Item = Vec<Pod>> {
        let pod = |state: usize, ordinal| {
            let digit = state / 8_usize.pow(ordinal) % 8;
            let phase = [Absent, Pending, Unready, Ready][digit / 2];
            Pod { name: format!("roost-{ordinal}"), phase, is_outdated: digit % 2 == 1, ..Pod::default() }
        };
        (0..8_usize.pow(replicas)).map(move |state| (0..replicas).map(|ordinal| pod(state, ordinal)).collect())
    }

    fn count_down(pods: &[Pod]) -> usize {
        pods.iter().filter(|pod| pod.phase != Ready).count()
    }

    /// Rolls out a template whose pods reach this phase.
    fn roll_out(mut pods: Vec<Pod>, phase: PodPhase) -> Vec<Pod> {
        while let RolloutStep::Replace(chosen) = next_step(&pods) {
            let ordinal = pods.iter().position(|pod| pod == chosen).unwrap();
            pods[ordinal] = Pod { phase, is_outdated: false, ..chosen.clone() };
        }
        pods
    }

    #[test]
    fn a_broken_template_takes_down_no_second_pod() {
        for before in [1, 3, 5].into_iter().flat_map(all_states) {
            let after = roll_out(before.clone(), Unready);
            assert!(count_down(&after) <= count_down(&before).max(1), "{before:?}");
            let evicted = before.iter().zip(&after).filter(|(old, new)| old != new && old.phase != Pending).count();
            assert!(evicted <= usize::from(count_down(&before) <= 1), "{before:?}");
        }
    }

    #[test]
    fn a_good_template_fixes_one_broken_pod_and_all_pending_pods() {
        let is_fixable = |pod: &Pod| pod.phase == Ready || (pod.is_outdated && pod.phase != Absent);
        for before in all_states(3).filter(|pods| pods.iter().all(is_fixable)) {
            let after = roll_out(before.clone(), Ready);
            let broken = before.iter().filter(|pod| pod.phase == Unready).count();
            match next_step(&after) {
                RolloutStep::Wait(reason) => {
                    assert!(broken > 1 && reason.contains("kubectl delete pods roost-"), "{reason}")
                }
                _ => assert!(after.iter().all(|pod| pod.phase == Ready && !pod.is_outdated), "{before:?}"),
            }
        }
    }
}
