//! What each tenant holds and does in this process, and the log lines for its refusals.
//!
//! Nothing here decides whether a request is served.

use super::shares::Shares;
use super::{Resource, Tenant, lock};
use crate::wire::show::escape::visible;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

/// Rates are the means of the current period and of the one before it.
const PERIOD: Duration = Duration::from_secs(5);

/// A tenant without a connection is forgotten after this time without a request.
const KEPT_FOR: Duration = Duration::from_secs(600);

/// Tenants with a record, of about half a kilobyte each. Further users count as their certificate.
const TENANTS_MAX: usize = 32 * 1024;

/// So that one certificate cannot hide the users of others behind invented names.
const OF_CERTIFICATE_MAX: usize = TENANTS_MAX / 2;

/// A refusal is logged once in this time for each tenant and cause.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Lines of all tenants in that time. The others are counted in their next line.
const LINES_MAX: u32 = 100;

/// Of the whole process, which is one node or one sidecar.
static RECORDS: LazyLock<Mutex<Records>> = LazyLock::new(Mutex::default);

/// Since when lines are counted, and their number.
static LINES: Mutex<Option<(Instant, u32)>> = Mutex::new(None);

#[derive(Default)]
struct Records {
    tenants: BTreeMap<Tenant, Arc<Activity>>,
    /// One for each record.
    counts: Shares,
    pruned: Option<Instant>,
}

/// The record of one tenant.
#[derive(Debug)]
pub(crate) struct Activity {
    tenant: Tenant,
    /// By [`Held`].
    held: [AtomicU64; 2],
    recent: Mutex<Recent>,
}

#[derive(Debug)]
struct Recent {
    began: Instant,
    current: Counts,
    /// None if the tenant was idle before the current period.
    previous: Option<Counts>,
    refusals: u64,
    last_refused_by: Option<&'static str>,
    /// For each cause, when it was logged, and the refusals since then.
    unlogged: BTreeMap<&'static str, (Option<Instant>, u64)>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Counts {
    requests: u64,
    bytes: u64,
    work: u64,
    refusals: u64,
}

/// What is counted for as long as it lasts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Held {
    Connection,
    Watch,
}

/// Counts until it is dropped.
#[derive(Debug)]
pub(crate) struct Holding(Arc<Activity>, Held);

/// What a tenant holds now, and did in the last five to ten seconds.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Figures {
    pub(crate) tenant: Tenant,
    pub(crate) connections: u64,
    pub(crate) watches: u64,
    pub(crate) requests_per_second: f64,
    /// Keys and values of requests and of answers.
    pub(crate) bytes_per_second: f64,
    /// Rows that were visited or changed beyond the one of a plain put or get.
    pub(crate) work_per_second: f64,
    pub(crate) refusals_per_second: f64,
    /// Since its record was made.
    pub(crate) refusals: u64,
    /// The pool of the last one, or `denied`.
    pub(crate) last_refused_by: Option<&'static str>,
}

/// The figures of all tenants, by name.
pub(crate) fn figures() -> Vec<Figures> {
    let all: Vec<_> = lock(&RECORDS).pruned().tenants.values().cloned().collect();
    let (now, named) = (Instant::now(), all.iter().filter(|it| !it.tenant.certificate.is_empty()));
    named.map(|activity| activity.figures(now)).collect()
}

impl Records {
    fn pruned(&mut self) -> &mut Records {
        if self.pruned.is_none_or(|when| when.elapsed() >= LOG_EVERY) {
            self.pruned = Some(Instant::now());
            let is_gone = |_: &Tenant, it: &mut Arc<Activity>| {
                Arc::strong_count(it) == 1 && lock(&it.recent).began.elapsed() >= KEPT_FOR
            };
            self.tenants.extract_if(.., is_gone).for_each(|(it, _)| self.counts.remove(&it, 1));
        }
        self
    }

    fn of(&mut self, tenant: &Tenant) -> Arc<Activity> {
        if let Some(known) = self.tenants.get(tenant) {
            return Arc::clone(known);
        }
        let has_room = self.pruned().tenants.len() < TENANTS_MAX;
        if tenant.user.is_some()
            && (!has_room || self.counts.of_certificate(tenant) >= OF_CERTIFICATE_MAX)
        {
            return self.of(&Tenant { user: None, ..tenant.clone() });
        }
        let (current, previous, refusals, last_refused_by, unlogged) = Default::default();
        let began = Instant::now();
        let recent = Recent { began, current, previous, refusals, last_refused_by, unlogged };
        let (held, recent) = (Default::default(), Mutex::new(recent));
        let activity = Arc::new(Activity { tenant: tenant.clone(), held, recent });
        if has_room {
            self.counts.add(tenant, 1);
            self.tenants.insert(tenant.clone(), Arc::clone(&activity));
        }
        activity
    }
}

impl Recent {
    /// The beginning of the period at that time, its counts, and those of the one before.
    fn seen_at(&self, now: Instant) -> (Instant, Counts, Option<Counts>) {
        match now.saturating_duration_since(self.began) {
            age if age < PERIOD => (self.began, self.current, self.previous),
            age if age < 2 * PERIOD => (self.began + PERIOD, Counts::default(), Some(self.current)),
            _ => (now, Counts::default(), None),
        }
    }

    fn at(&mut self, now: Instant) -> &mut Counts {
        (self.began, self.current, self.previous) = self.seen_at(now);
        &mut self.current
    }

    /// Counts a refusal. If it is to be logged, says how many there were since the last line.
    fn refuse(&mut self, cause: &'static str, now: Instant) -> Option<u64> {
        self.at(now).refusals += 1;
        (self.refusals, self.last_refused_by) = (self.refusals + 1, Some(cause));
        let (logged, count) = self.unlogged.entry(cause).or_default();
        *count += 1;
        (logged.is_none_or(|when| now >= when + LOG_EVERY) && log_has_room(now)).then(|| {
            *logged = Some(now);
            std::mem::take(count)
        })
    }
}

fn log_has_room(now: Instant) -> bool {
    let mut lines = lock(&LINES);
    lines.take_if(|(since, _)| now >= *since + LOG_EVERY);
    let (_, count) = lines.get_or_insert((now, 0));
    *count = count.saturating_add(1);
    *count <= LINES_MAX
}

impl Activity {
    pub(crate) fn of(tenant: &Tenant) -> Arc<Activity> {
        lock(&RECORDS).of(tenant)
    }

    pub(crate) fn hold(self: &Arc<Activity>, what: Held) -> Holding {
        self.held[what as usize].fetch_add(1, Relaxed);
        Holding(Arc::clone(self), what)
    }

    pub(crate) fn requested(&self, bytes: usize) {
        let mut recent = lock(&self.recent);
        let counts = recent.at(Instant::now());
        counts.requests += 1;
        counts.bytes += bytes as u64;
    }

    /// It counts in the period of the last request, which saves a look at the clock.
    pub(crate) fn answered(&self, bytes: usize) {
        lock(&self.recent).current.bytes += bytes as u64;
    }

    pub(crate) fn worked(&self, work: u64) {
        if work > 0 {
            lock(&self.recent).at(Instant::now()).work += work;
        }
    }

    /// A request was refused for want of this.
    pub(crate) fn refused(&self, resource: Resource) {
        resource.count_full();
        self.refused_by(resource.name(), &"refused: the tenant has its share, or is at its limit");
    }

    /// One of its places went to another tenant.
    pub(crate) fn displaced(&self, resource: Resource) {
        resource.count_full();
        let why = "lost a place: the pool is full, and this tenant holds most of it";
        self.refused_by(resource.name(), &why);
    }

    /// A refusal of any cause. Users' text in `why` must be escaped.
    pub(crate) fn refused_by(&self, cause: &'static str, why: &dyn Display) {
        let Some(count) = lock(&self.recent).refuse(cause, Instant::now()) else { return };
        let tenant = Some(visible(self.tenant.to_string().as_bytes())).filter(|it| !it.is_empty());
        tracing::warn!(tenant, cause, count, "{why}");
    }

    fn figures(&self, now: Instant) -> Figures {
        let recent = lock(&self.recent);
        let (began, current, previous) = recent.seen_at(now);
        let time = now.saturating_duration_since(began) + PERIOD * u32::from(previous.is_some());
        let rate = |of: fn(Counts) -> u64| {
            (of(current) + previous.map_or(0, of)) as f64 / time.as_secs_f64().max(1.0)
        };
        let [connections, watches] = self.held.each_ref().map(|count| count.load(Relaxed));
        Figures {
            tenant: self.tenant.clone(),
            connections,
            watches,
            requests_per_second: rate(|it| it.requests),
            bytes_per_second: rate(|it| it.bytes),
            work_per_second: rate(|it| it.work),
            refusals_per_second: rate(|it| it.refusals),
            refusals: recent.refusals,
            last_refused_by: recent.last_refused_by,
        }
    }
}

impl Drop for Holding {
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
        let rates = [8, 11, 16].map(|second| activity.figures(at(second)).requests_per_second);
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
