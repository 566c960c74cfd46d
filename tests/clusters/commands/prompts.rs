//! Tests SSH logins that prompt on the terminal, as `ssh` does for the passphrase of a bastion
//! host. `paxos` and `paxos-ctl` log in to several nodes at once, but only one prompt may read from
//! the terminal at a time.

use crate::coordination::{one_node, shell};
use crate::permit;
use std::fs;
use std::path::Path;
use support::terminal::TerminalProcess;
use support::{Cluster, poll_until};

/// A `ProxyCommand` script that imitates a prompt: it waits for a line from the terminal, and then
/// fails. It appends `begin PID` to the file `$1` when it has the terminal, and `end` when it has
/// read the line. It sets the terminal's modes first, as a passphrase prompt does, but leaves the
/// echo on, so that other logins are not held back.
const PROMPT: &str = "stty sane </dev/tty; echo begin $$ >>$1
    (read -r line </dev/tty); echo end >>$1; exit 1";

/// Runs `command` with a controlling terminal.
fn run_on_terminal(cluster: &Cluster, command: &str) -> TerminalProcess {
    TerminalProcess::start(shell(cluster, &format!("exec setsid --ctty --wait sh -c '{command}'")))
}

/// Creates a cluster and the script `PROMPT`. Returns the proxy command that runs the script.
fn cluster_with_prompt() -> (Cluster, String) {
    let cluster = Cluster::start();
    let [script, events] = ["prompt", "events"].map(|name| cluster.path(name));
    fs::write(&script, PROMPT).unwrap();
    fs::write(&events, "").unwrap();
    (cluster, format!("sh {} {}", script.display(), events.display()))
}

/// Writes the SSH configuration `config`, in which every connection uses `proxy`.
fn use_proxy(cluster: &Cluster, proxy: &str) {
    let generated = fs::read_to_string(cluster.ssh_config()).unwrap();
    fs::write(cluster.path("config"), format!("ProxyCommand {proxy}\n{generated}")).unwrap();
}

/// Returns the lines that [`PROMPT`] has logged.
fn events(cluster: &Cluster) -> Vec<String> {
    fs::read_to_string(cluster.path("events")).unwrap().lines().map(str::to_owned).collect()
}

#[test]
fn an_abandoned_prompt_does_not_outlive_paxos() {
    let _permit = permit::ordinary();
    let (cluster, proxy) = cluster_with_prompt();
    use_proxy(&cluster, &proxy);
    // The prompt gets no input, and `paxos` either times out or is killed.
    for paxos in ["paxos", "timeout --foreground --signal KILL 3 paxos"] {
        fs::write(cluster.path("events"), "").unwrap();
        let script = format!("{paxos} -F config status --timeout 4s; echo over; head -n 1");
        let mut terminal = run_on_terminal(&cluster, &script);
        terminal.until_shown("over");
        let events = events(&cluster);
        assert!(!events.is_empty(), "{paxos}");
        for pid in events.iter().filter_map(|event| event.strip_prefix("begin ")) {
            let process = Path::new("/proc").join(pid).join("cwd");
            poll_until("the prompt's process has exited", || (!process.exists()).then_some(()));
        }
        terminal.press(b"typed\n");
        // No prompt is left to consume the line: the terminal echoes it, and `head` prints it.
        let (_, screen, _) = terminal.finish();
        assert_eq!(screen.matches("typed").count(), 2, "{paxos}");
    }
}

#[test]
fn logins_prompt_one_after_another() {
    let _permit = permit::ordinary();
    let (cluster, proxy) = cluster_with_prompt();
    use_proxy(&cluster, &proxy);
    // `paxos-ctl` gets an inventory of three hosts that it reaches through the same proxy command.
    let hosts = [1, 2, 3].map(|id| format!("127.0.0.{id}: {{paxos_id: {id}}}")).join(", ");
    let variables =
        format!("paxos_cluster: far, ansible_ssh_common_args: -oProxyCommand='{proxy}'");
    let inventory = format!("all: {{vars: {{{variables}}}, hosts: {{{hosts}}}}}");
    fs::write(cluster.path("far.yaml"), inventory).unwrap();
    for command in ["paxos -F config status --timeout 1m", "paxos-ctl check far.yaml"] {
        fs::write(cluster.path("events"), "").unwrap();
        // The pause gives every login time to start before the first prompt is answered. The
        // signals are ignored as within `$(…)` at an interactive shell.
        let script =
            format!("trap \"\" TTIN TTOU; (sleep 3; echo go) & {command} >/dev/null; echo over");
        let mut terminal = run_on_terminal(&cluster, &script);
        terminal.until_shown("go");
        let mut answered = 0;
        poll_until("the command has exited", || {
            let events = events(&cluster);
            // Prompts do not overlap if `begin` and `end` alternate.
            let alternates =
                |(index, event): (usize, &String)| (index % 2 == 1) == (event == "end");
            assert!(events.iter().enumerate().all(alternates), "{command}: {events:?}");
            // If a new prompt has begun, press Enter.
            if events.len() > 2 * answered {
                terminal.press(b"\n");
                answered += 1;
            }
            terminal.screen().contains("over").then_some(())
        });
        assert!(answered >= 3, "{command}: {answered}");
    }
}

/// A `ProxyCommand` script that imitates a proxy on a port that SSH shares with HTTPS. It connects
/// to port `$1` only after the client has sent its first line.
const ROUTE_BY_FIRST_LINE: &str = r#"IFS= read -r line
    exec 3<>"/dev/tcp/127.0.0.1/$1"
    printf '%s\n' "$line" >&3
    cat <&3 & exec cat >&3"#;

#[test]
fn the_client_speaks_first_at_a_terminal() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let script = cluster.path("route");
    fs::write(&script, ROUTE_BY_FIRST_LINE).unwrap();
    use_proxy(&cluster, &format!("bash {} %p", script.display()));
    let terminal = run_on_terminal(&cluster, "paxos -F config put key value --timeout 20s");
    let (exit, screen, stderr) = terminal.finish();
    assert_eq!(exit, Some(0), "{screen}{stderr}");
}
