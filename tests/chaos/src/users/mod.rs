//! The users. All work at once and for the whole run, know nothing of the troubles, and judge no answer. They write
//! into the history what they ask and are told, and what they keep trying to get.

mod auditor;
mod catalog;
mod guest;
mod keys;
mod leases;
mod numbers;
pub mod operator;
mod session;
mod tenant;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep_until};

use crate::history::{Access, Answer, Goal, History, Id, Object, Request, Value, Work};
use crate::plan::{Action, Role, UserPlan, logarithmic};
use crate::site::Site;
use crate::site::login::Login;
use session::{Outcome, Session};

/// For calls that need only Roost.
const SHORT_TIMEOUT: Duration = Duration::from_secs(3);
const LONG_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest pause of a user is this many times its shortest.
const PAUSE_RANGE: f64 = 100.0;
/// After this many calls, rivals turn to a new object. Each unknown outcome makes its check slower.
const CALLS_PER_OBJECT: u32 = 24;

/// What all users of a run share.
pub struct Crowd {
    pub site: Rc<Site>,
    pub start: Instant,
    /// Then nobody begins anything new.
    pub end: Instant,
    key: Contested,
    collection: Contested,
}

/// The object for which several users compete at the moment, and the number of their calls.
#[derive(Default)]
struct Contested(Cell<(Id, u32)>);

impl Contested {
    fn next(&self, history: &History) -> Id {
        self.0
            .update(|(id, calls)| if calls % CALLS_PER_OBJECT == 0 { (history.next_id(), 1) } else { (id, calls + 1) });
        self.0.get().0
    }
}

impl Crowd {
    pub fn new(site: Rc<Site>, start: Instant, end: Instant) -> Rc<Self> {
        Rc::new(Crowd { site, start, end, key: Contested::default(), collection: Contested::default() })
    }
}

pub async fn run(crowd: Rc<Crowd>, plan: UserPlan) -> Result<()> {
    sleep_until(crowd.start + Duration::from_secs_f64(plan.at)).await;
    let user = User { site: crowd.site.clone(), history: crowd.site.history.clone(), crowd, plan, taken: Cell::new(0) };
    match user.plan.role {
        Role::Operator => return operator::run(&user).await,
        Role::Auditor => auditor::run(&user).await,
        Role::Tenant => tenant::run(user).await,
        Role::Guest => guest::run(&user).await,
        Role::Keys => user.in_each_cluster(async || keys::write_and_read(&user).await).await,
        Role::Watcher => user.in_each_cluster(async || keys::watch(&user).await).await,
        Role::Leases => user.in_each_cluster(async || leases::run(&user).await).await,
        Role::Catalog => user.in_each_cluster(async || catalog::run(&user).await).await,
        Role::Numbers => user.in_each_cluster(async || numbers::run(&user).await).await,
    }
    Ok(())
}

struct User {
    crowd: Rc<Crowd>,
    site: Rc<Site>,
    history: Rc<History>,
    plan: UserPlan,
    /// The number of actions so far.
    taken: Cell<usize>,
}

impl User {
    /// Begins `work` anew whenever the operator has handed over to a new cluster.
    async fn in_each_cluster(&self, mut work: impl AsyncFnMut()) {
        loop {
            let mut is_closed = self.site.is_closed.subscribe();
            let is_open = !*is_closed.borrow();
            tokio::select! {
                biased;
                _ = is_closed.changed() => {}
                () = work(), if is_open => return,
            }
        }
    }

    /// Returns whether there is time for another action.
    async fn pause(&self) -> bool {
        let seconds = logarithmic(&mut rand::rng(), self.plan.pause / PAUSE_RANGE, self.plan.pause);
        sleep_until(self.crowd.end.min(Instant::now() + Duration::from_secs_f64(seconds))).await;
        Instant::now() < self.crowd.end
    }

    /// Pauses, and chooses among the plan's actions.
    async fn next_action(&self) -> Option<Action> {
        let does = &self.plan.does;
        let taken = self.taken.replace(self.taken.get() + 1);
        let action = if self.plan.in_order { does.get(taken) } else { does.choose(&mut rand::rng()) };
        let has_time = self.pause().await;
        action.copied().filter(|_| has_time || self.plan.in_order)
    }

    fn session(&self, login: Login, timeout: Duration) -> Session {
        self.session_with(&[], login, timeout)
    }

    /// Calls the nodes' client ports, and these proxies.
    fn session_with(&self, proxies: &[String], login: Login, timeout: Duration) -> Session {
        let nodes = Vec::from_iter(self.site.addresses.iter().map(|node| node.client.as_str()));
        Session::new(&nodes, proxies, login, timeout)
    }

    fn internal_session(&self, timeout: Duration) -> Session {
        let nodes = Vec::from_iter(self.site.addresses.iter().map(|node| node.internal.as_str()));
        Session::new(&nodes, &[], Login::secret(), timeout)
    }

    /// Makes one call. `answer` translates its reply.
    async fn record<T>(
        &self,
        request: Request,
        call: impl Future<Output = Outcome<T>>,
        answer: impl FnOnce(&T) -> Answer,
    ) -> Outcome<T> {
        let open = self.history.call(request);
        let outcome = call.await;
        open.answer(outcome.as_ref().map_or_else(session::Failure::answer, answer));
        outcome
    }

    /// Repeats a call that may be repeated, until it has made these changes. `attempt` returns false to give up.
    async fn achieve(&self, goal: Goal, changes: &[Request], mut attempt: impl AsyncFnMut() -> Outcome<bool>) -> bool {
        let open = || Vec::from_iter(changes.iter().map(|change| self.history.call(change.clone())));
        let calls = open();
        // An attempt that has failed may have its effect after the last one.
        let mut strays = None;
        let attempt = async || {
            let outcome = attempt().await;
            if outcome.as_ref().is_err_and(session::Failure::may_act_later) {
                strays.get_or_insert_with(open);
            }
            outcome
        };
        let is_done = self.history.insist(goal, attempt).await;
        for call in calls.into_iter().filter(|_| is_done) {
            call.answer(Answer::Done);
        }
        is_done
    }
}

fn goal(what: &'static str, work: Work, timeout: Duration) -> Goal {
    Goal { what, work, collection: None, timeout }
}

fn read(object: Object) -> Request {
    Request::Access(object, Access::Read)
}

fn write(object: Object, value: Value) -> Request {
    Request::Access(object, Access::Write(value))
}
