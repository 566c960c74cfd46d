//! Tests how much shared capacity one tenant can use, and the quotas and rate limits that operators
//! set.

use super::*;
use paxos_ssh::config::{Environment, Loaded};
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::locks::Contender;
use paxos_ssh::wire::build::CLUSTER_VERSIONS;

const SECOND: Duration = Duration::from_secs(1);

fn put(key: &str, bytes: usize) -> Request {
    let (key, value) = (key.to_owned().into(), vec![0; bytes].into());
    Request::Put { key, value, condition: Condition::Always, lease: Attach::None }
}

fn delete(key: &str) -> Request {
    Request::Delete { key: key.to_owned().into(), condition: Condition::Always }
}

fn in_session(nonce: usize, sequence: usize) -> String {
    format!("session-{nonce:032x}-{sequence}-0")
}

/// Returns two pairs of tenants: one with separate certificates, and one that shares a sidecar's.
fn pairs() -> [[Caller; 2]; 2] {
    let names = ["noisy", "quiet"];
    [names.map(|it| Caller::new(it, None)), names.map(|it| Caller::claiming("sidecar", it))]
}

impl Node {
    fn limited_to(bytes: u64) -> Node {
        let mut node = Node::at(CLUSTER_VERSIONS.1);
        node.limit(bytes);
        node
    }

    fn set(&mut self, settings: &str) {
        let text = format!("cluster: c\nnode: n\nid: 1\nlisten: a:1\ndata_dir: /d\n{settings}");
        let loaded = Loaded::parse(text.as_bytes(), &Environment::default()).unwrap();
        self.turn(Event::TenantLimits(loaded.settings.tenants));
    }

    fn write(
        &mut self,
        caller: &Caller,
        request: Request,
        id: Option<&str>,
    ) -> Result<CallResult, RequestError> {
        let pending = self.hand_in(caller, request, id, SECOND);
        self.pass_until(|_| pending.is_answered());
        pending.take()
    }

    fn served(&mut self, all: &[Pending]) -> usize {
        self.pass_until(|_| all.iter().all(Pending::is_answered));
        all.iter().filter(|it| matches!(it.take(), Ok(Ok(_)))).count()
    }

    /// Sends `count` puts with request IDs from `id`, and returns how many succeeded.
    fn flood(&mut self, caller: &Caller, count: usize, id: impl Fn(usize) -> String) -> usize {
        let some = |first: usize| {
            let one = |at| self.hand_in(caller, put("k", 1), Some(&id(at)), SECOND);
            let all: Vec<_> = (first..count.min(first + 64)).map(one).collect();
            self.served(&all)
        };
        (0..count).step_by(64).map(some).sum()
    }

    fn fill_up(&mut self, caller: &Caller) {
        for bytes in [50_000, 1_000, 0] {
            while self.write(caller, put(&format!("d{}", self.keys()), bytes), None).is_ok() {}
        }
    }

    fn lock(&mut self, caller: &Caller) -> Option<LeaseId> {
        let Ok(Ok(Response::Lease(lease))) = self.write(caller, Request::grant(600), None) else {
            return None;
        };
        let join = Request::txn(Contender::new(b"lock", lease.id, Bytes::new()).join());
        matches!(self.write(caller, join, None), Ok(Ok(_))).then_some(lease.id)
    }
}

#[test]
fn the_tenant_with_most_ids_is_refused_first_and_still_releases() {
    for [noisy, quiet] in pairs() {
        let mut node = Node::limited_to(4 << 20);
        let lease = node.lock(&noisy).unwrap();
        assert!(node.flood(&noisy, 9_000, |at| format!("n{at}")) < 9_000);
        assert_eq!(node.flood(&quiet, 200, |at| format!("q{at}")), 200);
        assert_eq!(node.flood(&noisy, 1, |_| "new".to_owned()), 0);
        assert_eq!(node.flood(&noisy, 1, |_| "n0".to_owned()), 1, "a repetition");
        node.fill_up(&noisy);
        node.write(&noisy, Request::RevokeLease(lease), Some("release")).unwrap().unwrap();
        assert_eq!(node.flood(&Caller::claiming("sidecar", "third"), 3, |at| format!("t{at}")), 3);
    }
}

#[test]
fn one_certificate_leaves_sessions_for_another() {
    let (mut node, [[noisy, quiet], _]) = (Node::limited_to(64 << 20), pairs());
    assert_eq!(node.flood(&noisy, 3_100, |at| in_session(at, 0)), 3_100);
    assert_eq!(node.flood(&noisy, 1, |_| in_session(3_099, 1)), 0);
    assert_eq!(node.flood(&quiet, 2, |at| in_session(9_999, at)), 2);
}

#[test]
fn a_tenant_with_few_outcomes_runs_ahead_beside_one_with_too_many() {
    let (mut node, [_, [noisy, quiet]]) = (Node::limited_to(64 << 20), pairs());
    assert!(node.flood(&noisy, 48_000, |at| in_session(at / 8_000, at % 8_000)) < 48_000);
    assert_eq!(node.flood(&quiet, 256, |at| in_session(99, at)), 256);
}

#[test]
fn a_full_store_keeps_history_and_room_for_the_locks_of_others() {
    for [noisy, quiet] in pairs() {
        let mut node = Node::limited_to(2 << 20);
        node.fill_up(&noisy);
        let taken = (0..100).map_while(|_| node.lock(&noisy)).count();
        assert!((1..100).contains(&taken), "{taken}");
        let before = node.store().revision();
        for _ in 0..50 {
            let lease = node.lock(&quiet).expect("a release gives its room back");
            node.ask(&quiet, Request::RevokeLease(lease)).unwrap();
        }
        assert!(node.store().memory() <= (2 << 20) * 101 / 100);
        assert_eq!(node.store().changes_after(before).count(), 100);
    }
}

#[test]
fn quotas_nest_and_count_the_writes_under_way() {
    let (mut node, user) = (Node::limited_to(64 << 20), admin());
    node.set("quotas: {a/: 1000, a/b/: 100, a/bb/: 0}");
    let refusal = |node: &mut Node, key, bytes| match node.write(&user, put(key, bytes), None) {
        Err(error @ RequestError::NoSpace { .. }) => error.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(refusal(&mut node, "a/b/1", 96).contains("\"a/b/\""));
    let first = node.write(&user, put("a/b/1", 95), Some("id")).unwrap();
    node.ask(&user, delete("a/b/1")).unwrap();
    let all: Vec<_> = (10..40).map(|at| node.begin(&user, put(&format!("a/c{at}"), 95))).collect();
    assert_eq!(node.served(&all), 10);
    assert!(refusal(&mut node, "a/b/2", 0).contains("\"a/\""));
    assert_eq!(node.write(&user, put("a/b/1", 95), Some("id")), Ok(first));
    node.ask(&user, put("a/c10", 95)).unwrap();
    node.ask(&user, put("b", 5_000)).unwrap();
    node.set("");
    node.ask(&user, put("a/b/2", 5_000)).unwrap();
}

#[test]
fn a_new_quota_counts_many_keys_in_steps_while_they_change() {
    let (mut node, user) = (Node::limited_to(64 << 20), admin());
    node.fill("a/", 70_000, b"12", Attach::None);
    node.set("quotas: {a/: 700000}");
    assert!(matches!(node.write(&user, put("a/x", 0), None), Err(RequestError::Busy(_))));
    let both = ["a/000000", "a/069999"].map(|key| node.begin(&user, delete(key)));
    assert_eq!(node.served(&both), 2);
    node.pass(SECOND);
    assert!(matches!(node.write(&user, put("a/x", 18), None), Err(RequestError::NoSpace { .. })));
    node.ask(&user, put("a/x", 17)).unwrap();
}

#[test]
fn a_rate_holds_one_tenant_back_but_not_its_renewals_and_releases() {
    for [noisy, quiet] in pairs() {
        let mut node = Node::limited_to(64 << 20);
        let lease = node.lock(&noisy).unwrap();
        node.set(
            "limits: {noisy: {writes_per_second: 20}, via:sidecar/noisy: {bytes_per_second: 2000}}",
        );
        let all: Vec<_> =
            (0..99).map(|_| node.hand_in(&noisy, put("k", 83), None, 4 * SECOND)).collect();
        node.ask(&quiet, put("q", 1)).unwrap();
        node.ask(&noisy, Request::RenewLease(lease)).unwrap();
        node.ask(&noisy, Request::RevokeLease(lease)).unwrap();
        assert!(!all[10].is_answered());
        assert_eq!((node.served(&all[..60]), node.served(&all[64..98])), (60, 0));
        assert!(matches!(all[98].take(), Err(RequestError::RateLimited)));
        let both = [put("jobs/1", 1), delete("jobs/1")].map(|it| node.begin(&noisy, it));
        assert_eq!(node.served(&both), 2, "in their order");
    }
}

#[test]
fn the_rate_of_a_certificate_covers_its_users_and_their_work() {
    let (mut node, [_, [one, other]]) = (Node::limited_to(64 << 20), pairs());
    node.fill("a/", 4_000, b"", Attach::None);
    node.set("limits: {sidecar: {writes_per_second: 10}}");
    let dear = comparing(&[all_exist("a/")], "k");
    node.write(&one, dear.clone(), Some("id")).unwrap().unwrap();
    assert!(matches!(node.write(&other, put("k", 1), None), Err(RequestError::RateLimited)));
    node.write(&one, dear, Some("id")).expect("a repetition").unwrap();
}

#[test]
fn false_releases_and_endless_repetitions_do_not_escape_a_rate() {
    let (mut node, [[noisy, _], _]) = (Node::limited_to(64 << 20), pairs());
    let key = format!("lock/{:x}", node.lock(&noisy).unwrap().0).into();
    node.set("limits: {noisy: {writes_per_second: 10}}");
    let failing = Request::Delete { key, condition: Condition::Revision(1 << 40) };
    for request in [failing, Request::RevokeLease(LeaseId(77))] {
        let all: Vec<_> =
            (0..50).map(|_| node.hand_in(&noisy, request.clone(), None, SECOND)).collect();
        node.served(&all[..49]);
        node.pass(SECOND);
        assert!(matches!(all[49].take(), Err(RequestError::RateLimited)));
    }
    assert_eq!(node.flood(&noisy, 1, |_| "same".to_owned()), 1);
    let repeated = node.flood(&noisy, 320, |_| "same".to_owned());
    assert!((100..200).contains(&repeated), "{repeated}");
    assert_eq!(node.flood(&noisy, 1, |_| "new".to_owned()), 1, "they leave no debt");
}

#[test]
fn the_key_of_a_contender_does_not_grow_into_the_reserve() {
    let (mut node, user) = (Node::limited_to(2 << 20), admin());
    let id = node.lock(&user).unwrap();
    node.fill_up(&user);
    let (key, value) = (format!("lock/{:x}", id.0).into(), vec![0; 3_000].into());
    let larger =
        Request::Put { key, value, condition: Condition::Always, lease: Attach::Lease(id) };
    assert!(matches!(node.write(&user, larger, None), Err(RequestError::NoSpace { .. })));
}

#[test]
fn a_key_that_is_deleted_and_written_again_keeps_its_room_in_a_quota() {
    let (mut node, user) = (Node::limited_to(64 << 20), admin());
    node.fill("b/", 20_000, b"", Attach::None);
    node.set("quotas: {a/: 100}");
    node.pass(SECOND);
    node.ask(&user, put("a/k", 60)).unwrap();
    let both = [put("a/k", 60), put("a/s", 1)].map(|it| node.begin(&user, it));
    assert_eq!(node.served(&both), 2, "a replacement does not count twice");
    // The expensive write fills the proposal window, so the put waits.
    let [deleted, _dear, again] =
        [delete("a/k"), comparing(&[all_exist("b/")], "k"), put("a/k", 60)]
            .map(|it| node.begin(&user, it));
    node.pass_until(|_| deleted.is_answered());
    let other = node.begin(&user, put("a/l", 60));
    assert_eq!(node.served(&[again, other]), 1);
}

fn contend(lease: i64) -> Request {
    Request::contend(Contender::new(b"lock", LeaseId(lease), Bytes::new()), 600, "")
}

#[test]
fn locks_of_one_command_share_the_reserve() {
    for [noisy, quiet] in pairs() {
        let mut node = Node::limited_to(4 << 20);
        node.fill_up(&noisy);
        let taken =
            (1..500).take_while(|id| node.write(&noisy, contend(*id), None).is_ok()).count();
        assert!((5..50).contains(&taken), "{taken}");
        node.write(&quiet, contend(1_000), None).unwrap().unwrap();
    }
}

#[test]
fn a_refused_contender_leaves_neither_lease_nor_key() {
    let caller = Caller::new("user", None);
    let [mut old, mut limited, mut used] = [5, 6, 6].map(Node::at);
    assert_eq!(old.write(&caller, contend(1), None).unwrap(), Err(Refusal::Version(5).into()));
    limited.set("quotas: {lock/: 1KiB}");
    limited.write(&caller, put("lock/x", 1_016), None).unwrap().unwrap();
    assert!(matches!(limited.write(&caller, contend(1), None), Err(RequestError::NoSpace { .. })));
    used.write(&caller, put("lock/1", 0), None).unwrap().unwrap();
    assert_eq!(used.write(&caller, contend(1), None).unwrap(), Err(Refusal::LeaseExists.into()));
    for (mut node, keys) in [(old, 0), (limited, 1), (used, 1)] {
        let leases = node.write(&caller, Request::ListLeases, None).unwrap();
        assert!(matches!(leases, Ok(Response::Leases { count: 0, .. })), "{leases:?}");
        assert_eq!(node.keys(), keys);
    }
}

/// The store limit in the tests of leaked leases.
const SMALL_LIMIT: u64 = 1 << 20;

fn put_with_ttl(key: String) -> Request {
    let (key, value) = (key.into(), Bytes::new());
    Request::Put { key, value, condition: Condition::Always, lease: Attach::Ttl(600) }
}

/// Each kind of request that creates leases. The argument makes its keys unique.
const GRANTS: [fn(i64) -> Request; 4] = [
    |_| Request::grant(600),
    |number| put_with_ttl(format!("job-{number}")),
    |number| {
        let (name, lease) = (format!("lock-{number}"), LeaseId(1_000_000 + number));
        Request::contend(Contender::new(name.as_bytes(), lease, Bytes::new()), 600, "a note")
    },
    |number| {
        let put = |at| Op::put_with(format!("job-{number}-{at}"), "", Attach::Ttl(600));
        Request::txn(Txn::of((0..8).map(put).collect()))
    },
];

impl Node {
    /// Sends requests in large bursts, until a whole burst is refused.
    fn leak(&mut self, caller: impl Fn(i64) -> Caller, grant: fn(i64) -> Request) {
        const BURST: i64 = 700;
        for first in (0..100).map(|round| round * BURST) {
            let burst = (first..first + BURST).map(|at| self.begin(&caller(at), grant(at)));
            let burst: Vec<_> = burst.collect();
            if self.served(&burst) == 0 {
                return;
            }
        }
        panic!("the leases are never refused");
    }

    #[track_caller]
    fn assert_too_many_leases(&mut self, caller: &Caller, request: Request) {
        let error = self.write(caller, request, None).unwrap_err().to_string();
        assert!(error.contains("noisy has too many leases"), "{error}");
    }
}

#[test]
fn a_tenant_that_leaks_leases_is_refused_while_others_can_still_write() {
    for [noisy, quiet] in pairs() {
        for (grant, data_bytes) in GRANTS.into_iter().flat_map(|it| [(it, 0), (it, 800_000)]) {
            let mut node = Node::limited_to(SMALL_LIMIT);
            node.ask(&quiet, put("data", data_bytes)).unwrap();
            let lease = node.grant(&noisy, 600);
            node.ask(&noisy, put_with_ttl("heartbeat".to_owned())).unwrap();
            node.write(&noisy, Request::grant(600), Some("id")).unwrap().unwrap();
            node.leak(|_| noisy.clone(), grant);
            assert!(node.store().memory() > SMALL_LIMIT * 3 / 4);

            node.ask(&quiet, put("more", 20_000)).unwrap();
            node.ask(&quiet, grant(-1)).unwrap();
            node.assert_too_many_leases(&noisy, grant(-2));
            node.ask(&noisy, Request::RenewLease(lease)).unwrap();
            node.ask(&noisy, put_with_ttl("heartbeat".to_owned())).unwrap();
            node.put(&noisy, "attached", Attach::Lease(lease)).unwrap();
            node.write(&noisy, Request::grant(600), Some("id")).expect("a retry").unwrap();
        }
    }
}

#[test]
fn several_tenants_or_invented_users_do_not_fill_the_store_with_leases() {
    let leakers: [fn(i64) -> Caller; 2] = [
        |at| Caller::new(&format!("noisy{}", at % 3), None),
        |at| Caller::claiming("sidecar", &format!("user{at}")),
    ];
    for caller in leakers {
        let mut node = Node::limited_to(SMALL_LIMIT);
        node.leak(caller, GRANTS[0]);
        node.ask(&admin(), put("more", 50_000)).unwrap();
        node.lock(&admin()).unwrap();
    }
}

#[test]
fn leaked_leases_count_only_against_their_holder_and_until_they_expire() {
    for [noisy, quiet] in pairs() {
        let mut node = Node::limited_to(SMALL_LIMIT);
        node.leak(|_| noisy.clone(), |_| Request::grant(10));
        node.fill_up(&quiet);
        node.assert_too_many_leases(&noisy, Request::grant(10));
        node.lock(&quiet).unwrap();
        node.pass(12 * SECOND);
        node.fill_up(&quiet);
        node.lock(&noisy).unwrap();
    }
}
