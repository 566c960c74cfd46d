//! The clients of cluster version 4. Each is an `async` function that the world polls; it leaves a
//! request on its [`Desk`], and finds the answer there.

mod holders;
mod intruders;
mod transactions;
mod undoers;
mod watchers;
pub mod worst;

use crate::checks::coordination::leases::Sent;
use crate::checks::coordination::{Coordination, ROOT};
use crate::checks::{Machine, violated};
use crate::random::Random;
use crate::world::requests::Pending;
use crate::world::{Action, World};
use paxos_ssh::client::KeyRange;
use paxos_ssh::internal::node::{Answered, Asked, Event};
use paxos_ssh::node::state::caller::Caller;
use paxos_ssh::store::outcome::{Outcome, Refusal};
use paxos_ssh::store::request::{Request, Response};
use std::cell::{Cell, RefCell, RefMut};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// From one look at the desk to the next.
const LOOK_MICROS: (u64, u64) = (1_000, 12_000);

/// So many requests go to another node although the last one was served.
const MOVES_PER_MILLE: u64 = 100;

/// What a client and the world share.
pub struct Desk {
    id: u64,
    caller: RefCell<Caller>,
    /// Of its requests; none for that of all other clients.
    timeout: Cell<Option<Duration>>,
    random: RefCell<Random>,
    checks: Rc<RefCell<Coordination>>,
    /// Real time, and the highest revision that any client was told.
    now: Cell<u64>,
    floor: Rc<Cell<u64>>,
    /// What the fastest clock counts in a microsecond, in nanoseconds.
    rate: u64,
    is_leaving: Cell<bool>,
    wakes_at: Cell<u64>,
    last_number: Cell<u64>,
    request: RefCell<Option<(Request, Option<String>)>>,
    /// Inside, none if the attempt has failed, or its outcome is unknown.
    answer: RefCell<Option<Option<Answered>>>,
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

    /// A number that no other call gives, to any client.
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

    /// One attempt. None unless the store has answered.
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

    /// Asks until a store of cluster version 4 answers. A write needs an id for that.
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
    /// Whether the history waits for it to end.
    must_end: bool,
    machine: Option<Machine>,
    /// The attempt under way, and when it is given up.
    waiting: Option<(Pending<Answered>, u64)>,
}

/// All of them; none where one has ended.
#[derive(Default)]
pub struct Actors {
    all: Vec<Option<Actor>>,
    floor: Rc<Cell<u64>>,
}

impl World {
    /// Starts the clients that the shape has.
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

    /// Half of them may write only their own keys, so that the right to a lease is judged.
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
    pub fn send_request(&mut self, to: Machine, request: Request) -> Pending<Answered> {
        self.send_request_of(Caller::new("client", None), to, request, None, self.deadline(to))
    }

    /// The deadline is on the node's clock.
    pub fn send_request_of(
        &mut self,
        caller: Caller,
        to: Machine,
        request: Request,
        request_id: Option<String>,
        deadline: Duration,
    ) -> Pending<Answered> {
        self.checks.validity.requested(&request);
        let (pending, reply) = Pending::new();
        self.event(to, Event::Ask(Asked { caller, request, request_id, deadline, reply }));
        pending
    }

    /// Watchers read on to the end. All others go home, and renew nothing any more.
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
