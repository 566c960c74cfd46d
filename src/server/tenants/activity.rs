//! Records each tenant's resource usage and request rates in this process, and logs its rejected
//! requests.
//!
//! These records are only for monitoring, and never affect whether a request is served.

use super::shares::Shares;
use super::{Resource, Tenant, lock};
use paxos_ssh_interface::command::show::escape::visible;
use paxos_ssh_interface::log::warn;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

/// The length of a counting period. Rates are averaged over the current and the previous period.
const PERIOD: Duration = Duration::from_secs(5);

/// The record of a tenant that has no connections is removed after this much inactivity.
const RETENTION: Duration = Duration::from_secs(600);

/// The maximum number of tenant records, which take about 500 bytes each. Once this limit is
/// reached, a new user of a sidecar gets no record. That user's activity is counted in the record
/// of the sidecar's certificate.
const TENANTS_MAX: usize = 32 * 1024;

/// The maximum number of records per certificate. It prevents one certificate from filling the
/// table with made-up user names.
const PER_CERTIFICATE_MAX: usize = TENANTS_MAX / 2;

/// The minimum interval between log lines for the same tenant and cause of rejection.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum number of log lines per `LOG_INTERVAL`, across all tenants. Each line reports how
/// many rejections occurred since the previous line for that tenant and cause, so suppressed
/// rejections are still counted.
const LINES_MAX: u32 = 100;

/// The records of all tenants. They can be global because a process runs only one node or sidecar.
static RECORDS: LazyLock<Mutex<Records>> = LazyLock::new(Mutex::default);

/// The start of the current `LOG_INTERVAL`, and the number of lines that have been logged or
/// suppressed since then.
static LINES: Mutex<Option<(Instant, u32)>> = Mutex::new(None);

/// In a sidecar, the name under which the sidecar logs in to the nodes. `None` in a node.
static SIDECAR_NAME: Mutex<Option<String>> = Mutex::new(None);

/// Sets the name under which this sidecar logs in. The sidecar's log then shows each user as
/// `via:SIDECAR/USER`, which matches the output of `paxos users`.
pub fn set_sidecar_name(name: Option<String>) {
    *lock(&SIDECAR_NAME) = name;
}

/// Returns the name of a tenant for the log, or `None` for an anonymous client.
fn logged_name(tenant: &Tenant) -> Option<String> {
    let mut name = Some(tenant.to_string()).filter(|name| !name.is_empty())?;
    if let Some(sidecar) = lock(&SIDECAR_NAME).as_deref() {
        name = format!("via:{sidecar}/{name}");
    }
    Some(visible(name.as_bytes()))
}

#[derive(Default)]
struct Records {
    tenants: BTreeMap<Tenant, Arc<Activity>>,
    /// The number of records per certificate.
    counts: Shares,
    /// When the records of inactive tenants were last removed.
    pruned: Option<Instant>,
}

/// The record of one tenant.
#[derive(Debug)]
pub struct Activity {
    tenant: Tenant,
    /// The numbers of open connections and watches, indexed by [`UsageKind`].
    held: [AtomicU64; 2],
    recent: Mutex<Recent>,
}

#[derive(Debug)]
struct Recent {
    /// The start of the current period.
    began: Instant,
    current: Counts,
    /// The counts of the previous period, or `None` if the tenant was idle then.
    previous: Option<Counts>,
    /// The number of rejections for each cause.
    refusals: BTreeMap<&'static str, u64>,
    last_refused_by: Option<&'static str>,
    /// For each cause of rejection, the time of its last log line and the number of rejections
    /// since then.
    unlogged: BTreeMap<&'static str, (Option<Instant>, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    requests: u64,
    bytes: u64,
    work: u64,
    refusals: u64,
}

/// A kind of long-lived resource that is counted per tenant.
#[derive(Debug, Clone, Copy)]
pub enum UsageKind {
    Connection,
    Watch,
}

/// A guard that counts one connection or watch until it is dropped.
#[derive(Debug)]
pub struct UsageGuard(Arc<Activity>, UsageKind);

/// A tenant's current resource usage, and its rates over the last five to ten seconds.
#[derive(Debug, Clone, PartialEq)]
pub struct TenantStats {
    pub tenant: Tenant,
    pub connections: u64,
    pub watches: u64,
    pub requests_per_second: f64,
    /// The throughput of keys and values, in both requests and responses.
    pub bytes_per_second: f64,
    /// The number of rows that the tenant's requests scan or change per second. A simple put or get
    /// counts as zero rows.
    pub work_per_second: f64,
    pub refusals_per_second: f64,
    /// The number of rejections since the tenant's record was created, by cause.
    pub refusals: BTreeMap<&'static str, u64>,
    /// The cause of the last rejection: the name of a resource pool, or `denied`.
    pub last_refused_by: Option<&'static str>,
}

/// Returns the statistics of all tenants, sorted by name.
pub fn stats() -> Vec<TenantStats> {
    let all: Vec<_> = lock(&RECORDS).pruned().tenants.values().cloned().collect();
    let now = Instant::now();
    let named = all.iter().filter(|it| !it.tenant.certificate.is_empty());
    named.map(|activity| activity.stats(now)).collect()
}

/// Returns the certificate name of each connected tenant, if that name begins with `prefix`. A name
/// is repeated if several connected users share the certificate.
pub fn connected(prefix: &str) -> impl Iterator<Item = String> {
    let mut records = lock(&RECORDS);
    let all = records.pruned().tenants.values();
    let named = Vec::from_iter(all.filter(|it| it.tenant.certificate.starts_with(prefix)).cloned());
    let stats = named.into_iter().map(|activity| activity.stats(Instant::now()));
    stats.filter(|it| it.connections > 0).map(|it| it.tenant.certificate.to_string())
}

impl Records {
    /// Removes the records that are unused and inactive, at most once per `LOG_INTERVAL`.
    fn pruned(&mut self) -> &mut Records {
        if self.pruned.is_none_or(|when| when.elapsed() >= LOG_INTERVAL) {
            self.pruned = Some(Instant::now());
            let is_gone = |_: &Tenant, it: &mut Arc<Activity>| {
                Arc::strong_count(it) == 1 && lock(&it.recent).began.elapsed() >= RETENTION
            };
            self.tenants.extract_if(.., is_gone).for_each(|(it, _)| self.counts.remove(&it, 1));
        }
        self
    }

    /// Returns the tenant's record, creating it if necessary. If the table is full, a new
    /// certificate gets a temporary record that is not stored.
    fn of(&mut self, tenant: &Tenant) -> Arc<Activity> {
        if let Some(known) = self.tenants.get(tenant) {
            return Arc::clone(known);
        }
        let has_capacity = self.pruned().tenants.len() < TENANTS_MAX;
        if tenant.user.is_some()
            && (!has_capacity || self.counts.of_certificate(tenant) >= PER_CERTIFICATE_MAX)
        {
            return self.of(&Tenant { user: None, ..tenant.clone() });
        }

        let recent = Mutex::new(Recent {
            began: Instant::now(),
            current: Counts::default(),
            previous: None,
            refusals: BTreeMap::new(),
            last_refused_by: None,
            unlogged: BTreeMap::new(),
        });
        let held = Default::default();
        let activity = Arc::new(Activity { tenant: tenant.clone(), held, recent });
        if has_capacity {
            self.counts.add(tenant, 1);
            self.tenants.insert(tenant.clone(), Arc::clone(&activity));
        }
        activity
    }
}

impl Recent {
    /// Returns the start of the period that contains `now`, that period's counts, and the previous
    /// period's counts.
    fn seen_at(&self, now: Instant) -> (Instant, Counts, Option<Counts>) {
        match now.saturating_duration_since(self.began) {
            age if age < PERIOD => (self.began, self.current, self.previous),
            age if age < 2 * PERIOD => (self.began + PERIOD, Counts::default(), Some(self.current)),
            _ => (now, Counts::default(), None),
        }
    }

    /// Advances to the period that contains `now`, and returns that period's counts.
    fn at(&mut self, now: Instant) -> &mut Counts {
        (self.began, self.current, self.previous) = self.seen_at(now);
        &mut self.current
    }

    /// Counts a rejection. If a log line is due, returns the number of rejections since the last
    /// line.
    fn refuse(&mut self, cause: &'static str, now: Instant) -> Option<u64> {
        self.at(now).refusals += 1;
        *self.refusals.entry(cause).or_default() += 1;
        self.last_refused_by = Some(cause);
        let (logged, count) = self.unlogged.entry(cause).or_default();
        *count += 1;
        (logged.is_none_or(|when| now >= when + LOG_INTERVAL) && may_log(now)).then(|| {
            *logged = Some(now);
            std::mem::take(count)
        })
    }
}

/// Counts a log line, and returns whether it is within the limit for all tenants together.
fn may_log(now: Instant) -> bool {
    let mut lines = lock(&LINES);
    lines.take_if(|(since, _)| now >= *since + LOG_INTERVAL);
    let (_, count) = lines.get_or_insert((now, 0));
    *count = count.saturating_add(1);
    *count <= LINES_MAX
}

impl Activity {
    pub fn of(tenant: &Tenant) -> Arc<Activity> {
        lock(&RECORDS).of(tenant)
    }

    pub fn hold(self: &Arc<Activity>, what: UsageKind) -> UsageGuard {
        self.held[what as usize].fetch_add(1, Relaxed);
        UsageGuard(Arc::clone(self), what)
    }

    pub fn requested(&self, bytes: usize) {
        let mut recent = lock(&self.recent);
        let counts = recent.at(Instant::now());
        counts.requests += 1;
        counts.bytes += bytes as u64;
    }

    /// Records the size of a response. The bytes are counted in the same period as the tenant's
    /// last request, even if that period has ended. This saves reading the clock.
    pub fn responded(&self, bytes: usize) {
        lock(&self.recent).current.bytes += bytes as u64;
    }

    /// Records the number of rows that a request scanned or changed.
    pub fn worked(&self, work: u64) {
        if work > 0 {
            lock(&self.recent).at(Instant::now()).work += work;
        }
    }

    /// Records that a request was rejected because `resource` was exhausted.
    pub fn refused(&self, resource: Resource) {
        resource.count_full();
        self.refused_by(resource.name(), &"refused: the tenant has reached its share or limit");
    }

    /// Records that this tenant was evicted from `resource` to free capacity for other tenants.
    pub fn evicted(&self, resource: Resource) {
        resource.count_full();
        let why = "evicted: the pool is full, and this tenant holds most of it";
        self.refused_by(resource.name(), &why);
    }

    /// Records a rejection and logs it, subject to the rate limits. The caller must escape any
    /// user-supplied text in `why`.
    pub fn refused_by(&self, cause: &'static str, why: &dyn Display) {
        let Some(count) = lock(&self.recent).refuse(cause, Instant::now()) else { return };
        let tenant = logged_name(&self.tenant);
        warn!(tenant, cause, count, "{why}");
    }

    fn stats(&self, now: Instant) -> TenantStats {
        let recent = lock(&self.recent);
        let (began, current, previous) = recent.seen_at(now);
        let previous_time = if previous.is_some() { PERIOD } else { Duration::ZERO };
        let time = now.saturating_duration_since(began) + previous_time;
        let rate = |count: fn(Counts) -> u64| {
            (count(current) + previous.map_or(0, count)) as f64 / time.as_secs_f64().max(1.0)
        };
        let [connections, watches] = self.held.each_ref().map(|count| count.load(Relaxed));
        TenantStats {
            tenant: self.tenant.clone(),
            connections,
            watches,
            requests_per_second: rate(|it| it.requests),
            bytes_per_second: rate(|it| it.bytes),
            work_per_second: rate(|it| it.work),
            refusals_per_second: rate(|it| it.refusals),
            refusals: recent.refusals.clone(),
            last_refused_by: recent.last_refused_by,
        }
    }
}

impl Drop for UsageGuard {
    fn drop(&mut self) {
        self.0.held[self.1 as usize].fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_cover_the_last_two_periods() {
        let activity = Records::default().of(&Tenant::named("app"));
        let began = lock(&activity.recent).began;
        let at = |seconds| began + Duration::from_secs(seconds);
        (0..8).for_each(|second| lock(&activity.recent).at(at(second)).requests += 100);
        let rates = [8, 11, 16].map(|second| activity.stats(at(second)).requests_per_second);
        assert_eq!(rates, [100.0, 50.0, 0.0]);
    }

    #[test]
    fn invented_names_count_as_their_certificate_and_hide_no_other_tenant() {
        let mut records = Records::default();
        (0..TENANTS_MAX).for_each(|name| drop(records.of(&Tenant::via("hog", &name.to_string()))));
        assert_eq!(records.of(&Tenant::via("hog", "more")).tenant, Tenant::named("hog"));
        assert_eq!(records.of(&Tenant::via("other", "app")).tenant, Tenant::via("other", "app"));
    }
}
