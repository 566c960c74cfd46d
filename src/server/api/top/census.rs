//! Aggregates per-tenant usage statistics across nodes, for `paxos users` and `paxos top`.
//!
//! Each node reports its statistics in a JSON message called a *sample*. A *census* is the sum of
//! the samples of all nodes.

use crate::config::tenant_name;
use crate::config::tenants::Rate;
use crate::tenants::Tenant;
use crate::tenants::activity::TenantStats;
use paxos_ssh_core::store::leases::filter::LeaseCount;
use paxos_ssh_interface::command::show::users::{RateLimit, UserRow, UsersReport};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum size of the tenant statistics in a sample. It is enough for about 15,000 tenants
/// with typical names. The whole sample is limited to 1 MiB.
const SAMPLE_BYTES_MAX: usize = 768 << 10;

/// The divisors used in a tenant's load score. The score grows by one for each request per second,
/// for every `BYTES_PER_LOAD` bytes per second, and for every `LEASES_PER_LOAD` leases.
const BYTES_PER_LOAD: u64 = 1024;
const LEASES_PER_LOAD: u64 = 100;

/// A tenant's statistics in the field order of [`UserRow`], excluding leases.
type Numbers = [u64; 7];

/// One tenant in a sample: certificate name, user name, statistics, and the cause of its last
/// rejected request.
#[derive(Serialize, Deserialize)]
struct Entry(String, Option<String>, Numbers, Option<String>);

/// A tenant's number of rejected requests for each cause.
type Causes = BTreeMap<String, u64>;

/// The tenant statistics that one node sends to a peer.
#[derive(Serialize, Deserialize)]
pub(super) struct NodeTenants {
    tenants: Vec<Entry>,
    more_tenants: bool,
    /// Each tenant's counts of rejected requests by cause, in the same order as `tenants`.
    refusal_causes: Vec<Causes>,
}

/// The cluster-wide totals for each tenant, in descending order of load.
pub(super) struct Census {
    rows: Vec<(Tenant, UserRow)>,
    /// Whether some node left tenants out of its sample.
    more: bool,
    /// The names of the nodes that sent no statistics.
    silent: Vec<String>,
}

fn add(row: &mut UserRow, numbers: Numbers) {
    let sums = [
        &mut row.connections,
        &mut row.watches,
        &mut row.requests_per_second,
        &mut row.bytes_per_second,
        &mut row.rows_per_second,
        &mut row.refusals_per_second,
        &mut row.refusals,
    ];
    sums.into_iter().zip(numbers).for_each(|(sum, number)| *sum = sum.saturating_add(number));
}

/// Returns the load score by which tenants are ranked. It includes `rows_per_second`, the rate at
/// which the tenant's requests process rows of the store. A tenant with a few expensive requests
/// can thus rank above a tenant with many cheap ones.
fn load(row: &UserRow) -> u64 {
    let parts = [
        row.connections,
        row.watches,
        row.leases.unwrap_or(0) / LEASES_PER_LOAD,
        row.requests_per_second,
        row.bytes_per_second / BYTES_PER_LOAD,
        row.rows_per_second,
        row.refusals_per_second,
    ];
    parts.into_iter().fold(0, u64::saturating_add)
}

impl NodeTenants {
    /// Selects the busiest tenants that fit into a sample.
    pub(super) fn new(figures: Vec<TenantStats>) -> NodeTenants {
        let entry = |it: TenantStats| {
            let rates = [
                it.requests_per_second,
                it.bytes_per_second,
                it.work_per_second,
                it.refusals_per_second,
            ];
            let [requests, bytes, rows, refusals] = rates.map(|rate| rate.ceil() as u64);
            let refused = it.refusals.values().sum();
            let numbers = [it.connections, it.watches, requests, bytes, rows, refusals, refused];
            let (certificate, user) = it.tenant.names();
            let causes: Causes =
                it.refusals.into_iter().map(|(cause, count)| (cause.to_owned(), count)).collect();
            (Entry(certificate, user, numbers, it.last_refused_by.map(str::to_owned)), causes)
        };
        let mut tenants: Vec<(Entry, Causes)> = figures.into_iter().map(entry).collect();
        tenants.sort_by_cached_key(|(Entry(_, _, numbers, _), _)| {
            let mut row = UserRow::default();
            add(&mut row, *numbers);
            Reverse(load(&row))
        });
        let mut bytes = 0;
        tenants.retain(|entry| {
            bytes += serde_json::to_vec(entry).map_or(0, |text| text.len() + 1);
            bytes <= SAMPLE_BYTES_MAX
        });
        let (tenants, refusal_causes) = tenants.into_iter().unzip();
        NodeTenants { tenants, more_tenants: bytes > SAMPLE_BYTES_MAX, refusal_causes }
    }
}

impl Census {
    /// Sums the statistics of all nodes. `nodes` yields each node's name and its statistics, or
    /// `None` if it did not respond. A tenant that has a rate limit in `limits` gets a row even if
    /// it is idle.
    pub(super) fn new(
        nodes: impl Iterator<Item = (String, Option<NodeTenants>)>,
        leases: Option<Vec<LeaseCount>>,
        limits: &BTreeMap<String, Rate>,
    ) -> Census {
        let rates = Rate::by_tenant(limits);
        let mut rows = BTreeMap::new();
        let mut more = false;
        let mut silent = Vec::new();
        // A tenant without leases shows 0 if the leases were counted, and otherwise no value.
        let no_leases = leases.as_ref().map(|_| 0);
        let limit = |tenant: &Tenant| {
            let rate = rates.get(tenant)?;
            Some(RateLimit { writes_per_second: rate.writes, bytes_per_second: rate.bytes })
        };
        let empty = |tenant: &Tenant| UserRow {
            user: tenant.to_string(),
            leases: no_leases,
            limit: limit(tenant),
            certificate_limit: tenant
                .user
                .as_ref()
                .and_then(|_| limit(&Tenant::named(&tenant.certificate))),
            ..UserRow::default()
        };

        for (name, sample) in nodes {
            let Some(sample) = sample else {
                silent.push(name);
                continue;
            };
            more |= sample.more_tenants;
            let mut causes = sample.refusal_causes.into_iter();
            for Entry(certificate, user, numbers, cause) in sample.tenants {
                let tenant = Tenant::from_names(&certificate, user.as_deref());
                let row = rows.entry(tenant).or_insert_with_key(empty);
                add(row, numbers);
                for (cause, count) in causes.next().unwrap_or_default() {
                    let sum = row.refusals_by_cause.entry(cause).or_default();
                    *sum = sum.saturating_add(count);
                }
                row.refused_by = cause.or(row.refused_by.take());
            }
        }

        for (certificate, user, count) in leases.into_iter().flatten() {
            let tenant = Tenant::from_names(&certificate, user.as_deref());
            rows.entry(tenant).or_insert_with_key(empty).leases = Some(count);
        }

        for name in limits.keys() {
            // Add an empty row for each rate limit whose tenant is idle. A name in `limits` can be
            // ambiguous, because both certificate names and user names may contain slashes. If any
            // tenant that matches the name has a row, no other row is needed.
            let tenants =
                [tenant_name::resolve_escaped(name), tenant_name::resolve_literal(name)].concat();
            let has_row = tenants.iter().any(|tenant| rows.contains_key(tenant));
            if !has_row && let Some(tenant) = tenants.first() {
                rows.insert(tenant.clone(), empty(tenant));
            }
        }

        let mut rows: Vec<_> = rows.into_iter().collect();
        rows.sort_by_cached_key(|(_, row)| Reverse(load(row)));
        Census { rows, more, silent }
    }

    /// Returns up to `rows_max` of the busiest tenants. If `only` is given, the report covers just
    /// that tenant. If that tenant is a sidecar, the report also covers the sidecar's users.
    pub(super) fn report(&self, only: Option<&str>, rows_max: usize) -> UsersReport {
        let mut rows =
            self.rows.iter().filter(|(it, _)| only.is_none_or(|name| it.is_covered_by(name)));
        let users = rows.by_ref().take(rows_max).map(|(_, row)| row.clone()).collect();
        UsersReport { users, more: self.more || rows.next().is_some(), silent: self.silent.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(user: &str, requests_per_second: f64, work_per_second: f64) -> TenantStats {
        TenantStats {
            tenant: Tenant::via("sidecar", user),
            connections: 1,
            watches: 0,
            requests_per_second,
            bytes_per_second: 100.0 * requests_per_second,
            work_per_second,
            refusals_per_second: 0.0,
            refusals: BTreeMap::new(),
            last_refused_by: None,
        }
    }

    #[test]
    fn refusals_are_added_up_by_cause() {
        let new = || {
            let refused =
                TenantStats { refusals: BTreeMap::from([("quota", 2)]), ..figures("a", 9.0, 0.0) };
            NodeTenants::new(vec![figures("b", 0.0, 0.0), refused])
        };
        let nodes = [new(), new()];
        let nodes = nodes.into_iter().map(|node| (String::new(), Some(node)));
        let report = Census::new(nodes, None, &BTreeMap::new()).report(None, 1);
        assert_eq!(report.users[0].refusals, 4);
        assert_eq!(report.users[0].refusals_by_cause, Causes::from([("quota".to_owned(), 4)]));
    }

    #[test]
    fn a_limit_has_one_row_however_many_tenants_its_name_matches() {
        for (name, certificate, user) in [
            ("via:sidecar/a", "sidecar", "a"),
            (r"via:sidecar/a\\b", "sidecar", r"a\b"),
            ("via:ca:company/a/b/c", "ca:company/a", "b/c"),
            ("via:ca:company/a/b/c", "ca:company/a/b", "c"),
        ] {
            let limits = BTreeMap::from([(name.to_owned(), Rate { writes: Some(1), bytes: None })]);
            let tenant = Tenant::via(certificate, user);
            for active in [Vec::new(), vec![TenantStats { tenant, ..figures(user, 1.0, 0.0) }]] {
                let nodes = std::iter::once((String::new(), Some(NodeTenants::new(active))));
                let users = Census::new(nodes, None, &limits).report(None, usize::MAX).users;
                assert_eq!(users.len(), 1, "{name}");
                assert_eq!(users[0].cells()[0], name);
                assert!(users[0].limit.is_some(), "{name}");
            }
        }
    }

    #[test]
    fn a_few_expensive_requests_rank_first_among_thousands_of_tenants() {
        for (count, is_cut) in [(10_000, false), (30_000, true)] {
            let node = |name: &str| {
                let plain =
                    (0..count).map(|number| figures(&format!("user-{number}"), 4000.0, 0.0));
                let all = plain.chain([figures("z\x1b[2J\n", 2.0, 100_000.0)]).collect();
                (name.to_owned(), Some(NodeTenants::new(all)))
            };
            let report = Census::new(["n1", "n2"].into_iter().map(node), None, &BTreeMap::new())
                .report(None, usize::MAX);
            assert_eq!((report.more, report.users.len() <= count), (is_cut, is_cut));
            assert_eq!(
                report.users[0].cells()[..5],
                [r"via:sidecar/z\x1B[2J\n", "2", "0", "-", "4"]
            );
        }
    }

    #[test]
    fn the_causes_of_refusals_keep_their_format() {
        let sample = concat!(
            r#"{"tenants":[["sidecar","a",[0,0,0,0,0,0,5],"rate"]],"more_tenants":false,"#,
            r#""refusal_causes":[{"rate":5}]}"#
        );
        let node: NodeTenants = serde_json::from_str(sample).unwrap();
        assert_eq!(node.refusal_causes, [Causes::from([("rate".to_owned(), 5)])]);
    }
}
