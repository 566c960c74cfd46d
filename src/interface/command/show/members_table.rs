//! Renders the table of members for `paxos members` and `paxos status`.

use super::report::{MemberReport, roles};
use super::table::{short_duration, table};

/// Formats the table. The `HEALTH` and `VERSION` columns show the status that non-voting members
/// publish through gossip. They are omitted if no member has published a status.
pub fn members_table(members: &[MemberReport]) -> String {
    let rows = members.iter().map(member_row);
    if members.iter().all(|member| member.gossip.is_none()) {
        return table(["NAME", "ID", "ROLES", "ADDRESS", "STATE", "RTT", "CHOSEN", "HEARD"], rows);
    }
    let rows = rows.zip(members).map(|(row, member)| {
        let [name, id, roles, address, state, rtt, chosen, heard] = row;
        let gossip =
            member.gossip.as_ref().map(|gossip| (gossip.health.clone(), gossip.version.clone()));
        let (health, version) = gossip.unwrap_or_else(|| ("-".to_owned(), "-".to_owned()));
        [name, id, roles, address, state, rtt, chosen, heard, health, version]
    });
    let head =
        ["NAME", "ID", "ROLES", "ADDRESS", "STATE", "RTT", "CHOSEN", "HEARD", "HEALTH", "VERSION"];
    table(head, rows)
}

fn member_row(member: &MemberReport) -> [String; 8] {
    let optional = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
    let gossip = member.gossip.as_ref().map(|gossip| gossip.last_heard_seconds);
    let heard = member.last_heard_seconds.or(gossip);
    [
        member.name.clone(),
        member.id.0.to_string(),
        roles(&member.roles),
        member.address.clone(),
        member.state.clone(),
        optional(member.rtt_seconds.map(short_duration)),
        optional(member.chosen_slot.map(|slot| slot.to_string())),
        optional(heard.map(time_ago)),
    ]
}

fn time_ago(seconds: f64) -> String {
    if seconds < 0.001 { "now".to_owned() } else { format!("{} ago", short_duration(seconds)) }
}

#[cfg(test)]
mod tests {
    use super::super::report::GossipReport;
    use super::*;

    #[test]
    fn gossip_data_has_its_own_columns() {
        let gossip = GossipReport {
            health: "healthy".into(),
            address: "127.0.0.1:7104".into(),
            version: "0.1.0".into(),
            applied_slot: None,
            last_heard_seconds: 7.0,
        };
        let mut members = crate::internal::status::sample().members[..2].to_vec();
        members[0].roles = vec!["acceptor".to_owned()];
        members[1].roles.clear();
        members[1].last_heard_seconds = None;
        members[1].gossip = Some(gossip);
        let expected = "\
NAME   ID  ROLES     ADDRESS         STATE  RTT    CHOSEN  HEARD       HEALTH   VERSION
node1  1   acceptor  127.0.0.1:7101  up     -      121     20.0ms ago  -        -
node2  2   client    127.0.0.1:7102  up     180us  121     7.0s ago    healthy  0.1.0
";
        assert_eq!(members_table(&members), expected);
        let mut older = serde_json::to_value(&members[1]).unwrap();
        older.as_object_mut().unwrap().remove("gossip");
        assert!(serde_json::from_value::<MemberReport>(older).unwrap().gossip.is_none());
    }
}
