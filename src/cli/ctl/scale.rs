//! `paxos-ctl scale`: sets how many of the inventory's nodes are voters, and applies the change as
//! a deployment.

use super::deploy::{Invocation, execute_plan, plan_with_repair, show_and_confirm};
use super::reply::Reply;
use clap::Args;
use paxos_ssh_controller::apply::deploy::member_steps::save_voters;
use paxos_ssh_controller::apply::runs::operation::Operation;
use paxos_ssh_controller::facts::cluster::Cluster;
use paxos_ssh_controller::facts::gather::gather;
use paxos_ssh_controller::plan::planner::plan;
use paxos_ssh_controller::plan::scale::{check_voters, set_voters};
use paxos_ssh_interface::wire::error::Failure;
use serde_json::json;

#[derive(Args)]
pub(crate) struct ScaleArgs {
    /// The inventory, and the number of voters
    #[arg(value_name = "INVENTORY|VOTERS")]
    pub(crate) words: Vec<String>,
}

/// Parses the number of voters from the arguments, and scales the cluster to that number.
pub(super) fn scale(
    cluster: &Cluster,
    given: Invocation<'_>,
    args: &[String],
) -> Result<Reply, Failure> {
    scale_to(cluster, given, number(args)?)
}

pub(super) fn scale_to(
    cluster: &Cluster,
    given: Invocation<'_>,
    voters: usize,
) -> Result<Reply, Failure> {
    let (mut plan, facts, _) = plan_with_repair(cluster, given, || {
        // Pass an empty set so that no sidecar (client proxy) is inspected. A sidecar's settings
        // list all nodes, whether or not they vote, so scaling does not change those settings.
        let mut facts = gather(cluster, given.desired, Default::default(), Some(&[].into()))?;
        check_voters(&cluster.topology, &facts, voters)?;
        facts.voters_on_hosts = None;
        if let Some(state) = &mut facts.state {
            set_voters(state, &cluster.topology, voters);
        }
        Ok((plan(given.desired, &facts, None), facts))
    })?;
    super::plan::note_program(cluster, &facts, &mut plan);
    super::plan::note_unfinished(cluster, &mut plan);
    let plan = &plan;
    show_and_confirm(cluster, plan, given, &heading(voters))?;
    // Save the number, so that later deployments use it too.
    save_voters(cluster, voters)?;
    let mut reply = execute_plan(cluster, given, &Operation::Scale(voters), plan, &facts)?;
    reply.json["voters"] = json!(voters);
    Ok(reply)
}

fn number(args: &[String]) -> Result<usize, Failure> {
    let hint = ctl_hint!("specify the number of voters, for example: {}", "scale 5");
    match args {
        [] => Err(Failure::usage("the number of voters is missing", hint)),
        [word] => word
            .parse()
            .map_err(|_| Failure::usage(format!("invalid number of voters {word:?}"), hint)),
        [_, extra, ..] => Err(Failure::usage(format!("unexpected argument {extra:?}"), hint)),
    }
}

fn heading(voters: usize) -> String {
    let (s, verb) = if voters == 1 { ("", "votes") } else { ("s", "vote") };
    let advice = match voters {
        1 => "a single voter tolerates no failure; 3 or 5 are better\n".to_owned(),
        even if even.is_multiple_of(2) => {
            format!("{even} voters tolerate no more failures than {}\n", even - 1)
        }
        _ => String::new(),
    };
    format!("{voters} node{s} {verb}\n{advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_number_is_taken_and_even_ones_are_advised_against() {
        let read = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            number(&words).map_err(|failure| failure.message)
        };
        assert_eq!(read(&["5"]), Ok(5));
        assert!(read(&[]).unwrap_err().contains("missing"));
        assert!(read(&["-1"]).unwrap_err().contains("invalid number"));
        assert!(read(&["5", "n1"]).unwrap_err().contains("unexpected argument \"n1\""));
        assert_eq!(heading(5), "5 nodes vote\n");
        assert!(heading(4).contains("no more failures than 3"));
        assert!(heading(1).starts_with("1 node votes\na single voter"));
    }
}
