//! Simulated clients for transactions, watches, leases and locks, which need cluster version 4.
//!
//! Each client, called an *actor*, is an `async` function that the simulator polls. The actor and
//! the simulator exchange requests and responses through a shared [`ActorContext`]. The actors
//! report their responses to the checks, which compare them with `change_log`, a model of the
//! store's history.

mod forbidden_requests;
mod leases_and_locks;
mod transactions;
mod undo;
mod watchers;
pub mod worst_client;

use crate::checks::coordination::leases::Moment;
use crate::checks::coordination::{Coordination, ROOT};
use crate::checks::{Machine, violated};
use crate::world::requests::Pending;
use crate::world::{Action, World};
use paxos_ssh_client::KeyRange;
use paxos_ssh_core::store::outcome::{Outcome, Refusal};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_server::node::state::caller::Caller;
use paxos_ssh_server::node::state::events::CallResult;
use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use support::random::Random;

/// The range of intervals at which an actor is polled.
const POLL_MICROS: (u64, u64) = (1_000, 12_000);

/// The probability that an actor switches to a random node after a successful request.
const SWITCH_NODE_PER_MILLE: u64 = 100;

/// The state shared between an actor and the simulator.
pub struct ActorContext {
    id: u64,
    /// The user as whom the actor sends requests.
    caller: RefCell<Caller>,
    /// The actor's request timeout, or `None` for the default.
    timeout: Cell<Option<Duration>>,
    random: RefCell<Random>,
    checks: Rc<RefCell<Coordination>>,
    /// The simulation time in microseconds.
    now: Cell<u64>,
    /// The highest revision that any client has received. A later request must see at least this
    /// revision.
    min_revision: Rc<Cell<u64>>,
    /// The highest possible speed of a node's clock, where 1000 means no drift.
    fastest_clock_rate: u64,
    /// Set at the end of the simulation, for actors that finish by themselves.
    is_stopping: Cell<bool>,
    /// The simulation time before which the actor is not polled again.
    wakes_at: Cell<u64>,
    last_number: Cell<u64>,
    /// The request that the simulator is to send next, with its request id.
    request: RefCell<Option<(Request, Option<String>)>>,
    /// The response. `Some(None)` means that the attempt failed or that its outcome is unknown.
    response: RefCell<Option<Option<CallResult>>>,
}

impl ActorContext {
    /// Returns a random number in `0..bound`.
    fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    /// Returns true with a probability of `chance` in 1000.
    fn per_mille(&self, chance: u64) -> bool {
        self.below(1_000) < chance
    }

    fn checks(&self) -> RefMut<'_, Coordination> {
        self.checks.borrow_mut()
    }

    /// Returns a number that is unique across all calls and actors.
    fn unique_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        // The last two digits are the actor's id.
        self.last_number.get() * 100 + self.id
    }

    /// Returns the current time and slot, which the lease checks need for a request that is about
    /// to be sent.
    fn stamp_request(&self) -> Moment {
        Moment { micros: self.now.get(), slot: self.checks().leases.slot }
    }

    /// Sleeps for `micros`. It yields only once, because the next poll is not before `wakes_at`.
    async fn sleep(&self, micros: u64) {
        self.wakes_at.set(self.now.get() + micros);
        let mut has_slept = false;
        poll_fn(|_| {
            if std::mem::replace(&mut has_slept, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Makes one attempt. Returns `None` if no response or refusal came from the store.
    async fn try_once(
        &self,
        request: &Request,
        id: Option<&str>,
    ) -> Option<Result<Response, Refusal>> {
        self.request.replace(Some((request.clone(), id.map(str::to_owned))));
        let response = poll_fn(|_| self.response.take().map_or(Poll::Pending, Poll::Ready)).await?;
        match response {
            Ok(response) => {
                if let Response::Txn(result) = &response {
                    self.min_revision.set(self.min_revision.get().max(result.revision));
                }
                Some(Ok(response))
            }
            Err(Outcome::Refused(refusal)) => Some(Err(refusal)),
            Err(_) => None,
        }
    }

    /// Retries until the store responds. A write needs a request id to be retried safely.
    async fn retry(&self, request: &Request, id: Option<&str>) -> Result<Response, Refusal> {
        loop {
            match self.try_once(request, id).await {
                None => self.sleep(20_000).await,
                Some(response) => return response,
            }
        }
    }

    /// Sends a write with a new request id, and retries until the store responds.
    async fn write(&self, request: &Request) -> Result<Response, Refusal> {
        self.retry(request, Some(&format!("w{}", self.unique_number()))).await
    }
}

/// Fails the simulation because of a response that the request must not get.
fn unexpected(request: &Request, response: &Result<Response, Refusal>) -> ! {
    violated("coordination", &format!("{request:?} got the response {response:?}"));
}

/// What happens to an actor at the end of the simulation.
#[derive(Clone, Copy, PartialEq)]
enum AtEnd {
    Cancel,
    /// The simulation waits until the actor has finished.
    Await,
}

struct Actor {
    ctx: Rc<ActorContext>,
    future: Pin<Box<dyn Future<Output = ()>>>,
    at_end: AtEnd,
    /// The node that the actor uses. With `None`, the next request goes to a random node.
    machine: Option<Machine>,
    /// The attempt in progress, and its deadline.
    in_flight: Option<(Pending<CallResult>, u64)>,
}

/// All actors of a simulation. A finished actor is replaced by `None`.
#[derive(Default)]
pub struct Actors {
    all: Vec<Option<Actor>>,
    min_revision: Rc<Cell<u64>>,
}

impl World {
    /// Starts the actors that the simulation's parameters specify.
    pub fn add_actors(&mut self) {
        let load = self.params.coordination;
        for _ in 0..load.transaction_clients {
            self.add_actor(AtEnd::Cancel, transactions::run_transactions);
        }
        for _ in 0..load.watchers {
            self.add_actor(AtEnd::Await, watchers::watch);
        }
        for _ in 0..load.replaying_watchers {
            self.add_actor(AtEnd::Cancel, watchers::compact_and_watch);
        }
        for _ in 0..load.impatient_readers {
            self.add_actor(AtEnd::Cancel, transactions::read_impatiently);
        }
        for _ in 0..load.undo_clients {
            self.add_actor(AtEnd::Cancel, undo::undo_recent_changes);
        }
        for _ in 0..load.forbidden_clients {
            self.add_actor(AtEnd::Cancel, forbidden_requests::send_forbidden_requests);
        }
        for _ in 0..load.lease_holders {
            self.add_actor(AtEnd::Cancel, leases_and_locks::hold_leases);
        }
        for _ in 0..load.ttl_writers {
            self.add_actor(AtEnd::Cancel, leases_and_locks::put_keys_with_ttl);
        }
        for _ in 0..load.lock_contenders {
            self.add_actor(AtEnd::Cancel, move |ctx| {
                leases_and_locks::contend_for_lock(ctx, load.lock_holders_max)
            });
        }
    }

    /// Starts an actor. Half of the actors may write only under the key prefix `ROOT`, which
    /// exercises the permission checks on leases.
    fn add_actor<F: Future<Output = ()> + 'static>(
        &mut self,
        at_end: AtEnd,
        start: impl FnOnce(Rc<ActorContext>) -> F,
    ) {
        let name = format!("actor{}", self.actors.all.len() + 1);
        let own_keys = [KeyRange::prefix(ROOT)];
        let caller = Caller::new(&name, self.random.per_mille(500).then_some(&own_keys));
        self.add_actor_as(caller, at_end, start);
    }

    fn add_actor_as<F: Future<Output = ()> + 'static>(
        &mut self,
        caller: Caller,
        at_end: AtEnd,
        start: impl FnOnce(Rc<ActorContext>) -> F,
    ) {
        let index = self.actors.all.len();
        let ctx = Rc::new(ActorContext {
            id: index as u64 + 1,
            caller: RefCell::new(caller),
            timeout: Cell::default(),
            random: RefCell::new(Random::new(self.random.next())),
            checks: Rc::clone(&self.checks.coordination),
            now: Cell::default(),
            min_revision: Rc::clone(&self.actors.min_revision),
            fastest_clock_rate: 1_000 + self.params.drift_per_mille,
            is_stopping: Cell::default(),
            wakes_at: Cell::default(),
            last_number: Cell::default(),
            request: RefCell::default(),
            response: RefCell::default(),
        });
        let future = Box::pin(start(Rc::clone(&ctx)));
        let actor = Actor { ctx, future, at_end, machine: None, in_flight: None };
        self.actors.all.push(Some(actor));
        self.schedule(1_000, Action::ActorStep(index));
    }

    /// Passes any response to the actor, runs the actor until it waits again, and sends its next
    /// request.
    pub fn step_actor(&mut self, index: usize) {
        // The actor is put back at the end of the step, unless it has finished.
        let Some(mut actor) = self.actors.all[index].take() else { return };
        let (ctx, now) = (Rc::clone(&actor.ctx), self.now_micros());
        ctx.now.set(now);
        ctx.min_revision.set(ctx.min_revision.get().max(self.checks.acknowledged.revision()));
        if let Some((pending, _)) =
            actor.in_flight.take_if(|(pending, until)| pending.is_finished() || now > *until)
        {
            let response = pending.take().and_then(Result::ok);
            // Switch to another node after a failure, and occasionally after a success.
            let switches = |_: &mut Machine| {
                response.is_none() || self.random.per_mille(SWITCH_NODE_PER_MILLE)
            };
            actor.machine.take_if(switches);
            ctx.response.replace(Some(response));
        }
        if actor.in_flight.is_none() && ctx.request.borrow().is_none() {
            let task_context = &mut Context::from_waker(Waker::noop());
            if actor.future.as_mut().poll(task_context).is_ready() {
                return;
            }
        }
        // If the chosen node is unusable, the request waits until the next step picks another.
        if ctx.request.borrow().is_some() {
            let machine = actor.machine.unwrap_or_else(|| self.random_machine());
            let is_usable =
                self.is_awake(machine) && (self.faults_enabled || self.is_member(machine));
            actor.machine = is_usable.then_some(machine);
            if let Some((request, id)) = ctx.request.borrow_mut().take_if(|_| is_usable) {
                let timeout = ctx.timeout.get().unwrap_or_else(|| self.request_timeout());
                let wait_limit = timeout + Duration::from_secs(1);
                let (caller, deadline) =
                    (ctx.caller.borrow().clone(), self.deadline_in(machine, timeout));
                let pending = self.send_request_as(caller, machine, request, id, deadline);
                actor.in_flight = Some((pending, now + wait_limit.as_micros() as u64));
            }
        }
        let pause = self.random.between(POLL_MICROS.0, POLL_MICROS.1);
        self.actors.all[index] = Some(actor);
        self.schedule(pause.max(ctx.wakes_at.get().saturating_sub(now)), Action::ActorStep(index));
    }

    /// Stops all actors, so that no lease is renewed any more. Watchers first read their remaining
    /// events.
    pub fn stop_actors(&mut self) {
        for entry in &mut self.actors.all {
            entry.take_if(|actor| actor.at_end == AtEnd::Cancel);
            entry.iter().for_each(|actor| actor.ctx.is_stopping.set(true));
        }
    }

    /// Returns whether the watchers have all events, and no lease is left.
    pub fn have_actors_and_leases_ended(&self) -> bool {
        self.actors.all.iter().all(Option::is_none)
            && self.checks.coordination.borrow().leases.are_all_gone()
    }
}
