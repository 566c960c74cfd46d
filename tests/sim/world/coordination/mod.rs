//! Simulated clients for transactions, watches, leases and locks, which need cluster version 4.
//!
//! Each client, called an *actor*, is an `async` function that the simulator polls. The actor and
//! the simulator exchange requests and responses through a shared [`Desk`].

mod holders;
mod intruders;
mod transactions;
mod undoers;
mod watchers;
pub mod worst;

use crate::checks::coordination::leases::Sent;
use crate::checks::coordination::{Coordination, ROOT};
use crate::checks::{Machine, violated};
use crate::world::requests::Pending;
use crate::world::{Action, World};
use paxos_ssh::client::KeyRange;
use paxos_ssh::internal::node::{Asked, CallResult, Event};
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::store::outcome::{Outcome, Refusal};
use paxos_ssh::store::request::{Request, Response};
use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use support::random::Random;

/// The range of intervals at which an actor is polled.
const LOOK_MICROS: (u64, u64) = (1_000, 12_000);

/// The probability that an actor switches to a random node after a successful request.
const MOVES_PER_MILLE: u64 = 100;

/// The state shared between an actor and the simulator.
pub struct Desk {
    id: u64,
    caller: RefCell<Caller>,
    /// The actor's request timeout, or `None` for the default.
    timeout: Cell<Option<Duration>>,
    random: RefCell<Random>,
    checks: Rc<RefCell<Coordination>>,
    /// The real time in microseconds. `floor` is the highest revision that any client has received.
    now: Cell<u64>,
    floor: Rc<Cell<u64>>,
    /// The speed of the fastest clock, in nanoseconds per real microsecond.
    rate: u64,
    is_leaving: Cell<bool>,
    wakes_at: Cell<u64>,
    last_number: Cell<u64>,
    request: RefCell<Option<(Request, Option<String>)>>,
    /// The response. `Some(None)` means that the attempt failed or that its outcome is unknown.
    answer: RefCell<Option<Option<CallResult>>>,
}

impl Desk {
    fn below(&self, bound: u64) -> u64 {
        self.random.borrow_mut().below(bound)
    }

    fn per_mille(&self, chance: u64) -> bool {
        self.below(1_000) < chance
    }

    fn checks(&self) -> RefMut<'_, Coordination> {
        self.checks.borrow_mut()
    }

    /// Returns a number that is unique across all calls and actors.
    fn unique(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get() * 100 + self.id
    }

    fn sent(&self) -> Sent {
        Sent { micros: self.now.get(), slot: self.checks().leases.slot }
    }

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
        let answer = poll_fn(|_| self.answer.take().map_or(Poll::Pending, Poll::Ready)).await?;
        match answer {
            Ok(response) => {
                if let Response::Txn(result) = &response {
                    self.floor.set(self.floor.get().max(result.revision));
                }
                Some(Ok(response))
            }
            Err(Outcome::Refused(refusal)) => Some(Err(refusal)),
            Err(_) => None,
        }
    }

    /// Retries until the store responds and the cluster version supports the request. A write needs
    /// a request id to be retried safely.
    async fn insist(&self, request: &Request, id: Option<&str>) -> Result<Response, Refusal> {
        loop {
            match self.try_once(request, id).await {
                None => self.sleep(20_000).await,
                Some(Err(Refusal::Version(_))) => self.sleep(200_000).await,
                Some(answer) => return answer,
            }
        }
    }

    async fn write(&self, request: &Request) -> Result<Response, Refusal> {
        self.insist(request, Some(&format!("w{}", self.unique()))).await
    }
}

fn unexpected(request: &Request, answer: &Result<Response, Refusal>) -> ! {
    violated("coordination", &format!("{request:?} was answered {answer:?}"));
}

struct Actor {
    desk: Rc<Desk>,
    work: Pin<Box<dyn Future<Output = ()>>>,
    /// Whether the simulation must wait for this actor to finish.
    must_end: bool,
    machine: Option<Machine>,
    /// The attempt in progress, and its deadline.
    waiting: Option<(Pending<CallResult>, u64)>,
}

/// All actors of a simulation. A finished actor is replaced by `None`.
#[derive(Default)]
pub struct Actors {
    all: Vec<Option<Actor>>,
    floor: Rc<Cell<u64>>,
}

impl World {
    /// Starts the actors that the simulation's parameters specify.
    pub(super) fn add_actors(&mut self) {
        let load = self.shape.coordination;
        for _ in 0..load.transactors {
            self.add_actor(false, transactions::transact);
        }
        for _ in 0..load.watchers {
            self.add_actor(true, watchers::watch);
        }
        for _ in 0..load.replayers {
            self.add_actor(false, watchers::replay);
        }
        for _ in 0..load.readers {
            self.add_actor(false, transactions::read_impatiently);
        }
        for _ in 0..load.undoers {
            self.add_actor(false, undoers::undo);
        }
        for _ in 0..load.intruders {
            self.add_actor(false, intruders::intrude);
        }
        for _ in 0..load.lessees {
            self.add_actor(false, holders::lease);
        }
        for _ in 0..load.announcers {
            self.add_actor(false, holders::announce);
        }
        for _ in 0..load.contenders {
            self.add_actor(false, move |desk| holders::contend(desk, load.holders));
        }
    }

    /// Starts an actor. Half of the actors may write only under `ROOT`, which exercises the
    /// permission checks on leases.
    fn add_actor<F: Future<Output = ()> + 'static>(
        &mut self,
        must_end: bool,
        work: impl FnOnce(Rc<Desk>) -> F,
    ) {
        let (name, own) = (format!("actor{}", self.actors.all.len() + 1), [KeyRange::prefix(ROOT)]);
        let caller = Caller::new(&name, self.random.per_mille(500).then_some(&own));
        self.add_actor_of(caller, must_end, work);
    }

    fn add_actor_of<F: Future<Output = ()> + 'static>(
        &mut self,
        caller: Caller,
        must_end: bool,
        work: impl FnOnce(Rc<Desk>) -> F,
    ) {
        let at = self.actors.all.len();
        let desk = Rc::new(Desk {
            id: at as u64 + 1,
            caller: RefCell::new(caller),
            timeout: Cell::default(),
            random: RefCell::new(Random::new(self.random.next())),
            checks: Rc::clone(&self.checks.coordination),
            now: Cell::default(),
            floor: Rc::clone(&self.actors.floor),
            rate: 1_000 + self.shape.drift_per_mille,
            is_leaving: Cell::default(),
            wakes_at: Cell::default(),
            last_number: Cell::default(),
            request: RefCell::default(),
            answer: RefCell::default(),
        });
        let work = Box::pin(work(Rc::clone(&desk)));
        self.actors.all.push(Some(Actor { desk, work, must_end, machine: None, waiting: None }));
        self.after(1_000, Action::Actor(at));
    }

    pub(super) fn actor(&mut self, at: usize) {
        let Some(mut actor) = self.actors.all[at].take() else { return };
        let (desk, now) = (Rc::clone(&actor.desk), self.micros());
        desk.now.set(now);
        desk.floor.set(desk.floor.get().max(self.checks.acknowledged.revision()));
        if let Some((pending, _)) =
            actor.waiting.take_if(|(it, until)| it.is_over() || now > *until)
        {
            let answer = pending.take().and_then(Result::ok);
            actor.machine.take_if(|_| answer.is_none() || self.random.per_mille(MOVES_PER_MILLE));
            desk.answer.replace(Some(answer));
        }
        if actor.waiting.is_none() && desk.request.borrow().is_none() {
            let context = &mut Context::from_waker(Waker::noop());
            if actor.work.as_mut().poll(context).is_ready() {
                return;
            }
        }
        if desk.request.borrow().is_some() {
            let machine = actor.machine.unwrap_or_else(|| self.any_machine());
            let is_apt = self.is_awake(machine) && (self.faulty || self.is_member(machine));
            actor.machine = is_apt.then_some(machine);
            if let Some((request, id)) = desk.request.borrow_mut().take_if(|_| is_apt) {
                let timeout = desk.timeout.get().unwrap_or_else(|| self.answers_within());
                let patience = timeout + Duration::from_secs(1);
                let (caller, deadline) =
                    (desk.caller.borrow().clone(), self.in_time(machine, timeout));
                let pending = self.send_request_of(caller, machine, request, id, deadline);
                actor.waiting = Some((pending, now + patience.as_micros() as u64));
            }
        }
        let pause = self.random.between(LOOK_MICROS.0, LOOK_MICROS.1);
        self.actors.all[at] = Some(actor);
        self.after(pause.max(desk.wakes_at.get().saturating_sub(now)), Action::Actor(at));
    }

    /// Sends a request of a client that may write all keys.
    pub fn send_request(&mut self, to: Machine, request: Request) -> Pending<CallResult> {
        self.send_request_of(Caller::new("client", None), to, request, None, self.deadline(to))
    }

    /// Sends a request as `caller`. The deadline refers to the receiving node's clock.
    pub fn send_request_of(
        &mut self,
        caller: Caller,
        to: Machine,
        request: Request,
        request_id: Option<String>,
        deadline: Duration,
    ) -> Pending<CallResult> {
        self.checks.validity.requested(&request);
        let (pending, reply) = Pending::new();
        self.event(to, Event::Request(Asked { caller, request, request_id, deadline, reply }));
        pending
    }

    /// Stops all actors, so that no lease is renewed any more. Watchers first read their remaining
    /// events.
    pub fn dismiss_actors(&mut self) {
        for place in &mut self.actors.all {
            place.take_if(|actor| !actor.must_end);
            place.iter().for_each(|actor| actor.desk.is_leaving.set(true));
        }
    }

    /// Whether watchers have all events, and no lease is left.
    pub(super) fn has_coordination_ended(&self) -> bool {
        self.actors.all.iter().all(Option::is_none)
            && self.checks.coordination.borrow().leases.are_all_gone()
    }
}
