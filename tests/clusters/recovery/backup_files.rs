//! Tests where `paxos-ctl backup` and `paxos snapshot save` can write a backup (files, pipes, links
//! and folders), which backups `--keep` deletes, and how backups are scheduled and reported.

use crate::coordination::{one_node, shell};
use crate::{exit, permit};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{Cluster, CommandOutput, poll_until, run};

/// Creates a one-node cluster in which the key `k` has the value `secret`.
fn cluster_with_data() -> Cluster {
    let cluster = one_node();
    cluster.ssh("node1", "paxos put k secret").expect(0);
    cluster
}

/// Runs a script with umask 0, in which `paxos` and `paxos-ctl` are configured for the cluster.
#[track_caller]
fn sh(cluster: &Cluster, script: &str) -> CommandOutput {
    let mut command = shell(cluster, &format!("set -e; umask 0; {script}"));
    command.env("XDG_STATE_HOME", cluster.path("state"));
    command.env("PAXOS_INVENTORY", cluster.path("inventory.yaml"));
    run(command.env("PAXOS_KEYS_DIR", cluster.path("keys")), b"")
}

/// Lists the files in a folder, sorted by name.
fn file_names(cluster: &Cluster, folder: &str) -> Vec<String> {
    let entries = fs::read_dir(cluster.path(folder)).unwrap();
    let mut file_names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    file_names.sort();
    file_names
}

#[test]
fn a_backup_is_either_written_completely_or_fails() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    every_destination_gets_a_complete_and_private_backup(&cluster);
    unsuitable_destinations_are_refused(&cluster);
    a_closed_pipe_makes_the_backup_fail(&cluster);
}

fn every_destination_gets_a_complete_and_private_backup(cluster: &Cluster) {
    // Each script must leave a valid backup in `out`, which only its owner can read.
    for script in [
        "paxos-ctl backup - > out",
        "paxos-ctl backup - -o json > out",
        "paxos-ctl backup /dev/stdout > out",
        "paxos-ctl backup - > out 2>&1",
        "(umask 77; paxos snapshot save - 2>&1 | cat > out)",
        "paxos snapshot save > out",
        "paxos snapshot save out",
        ": > out.part; paxos-ctl backup out",
        ": > other; ln -s other out.part; paxos snapshot save out; test ! -s other",
        ": > out; ln -s out link; paxos-ctl backup link; test -L link",
        "mkfifo pipe; (umask 77; cat pipe > out) & paxos-ctl backup pipe; wait",
    ] {
        sh(cluster, &format!("rm -f out; {script}")).expect(0);
        let info = sh(cluster, "paxos snapshot info out -o json").expect(0).json();
        assert_eq!(info["keys"], 1, "{script}");
        assert!(humantime::parse_rfc3339(info["time"].as_str().unwrap()).is_ok(), "{info}");
        let mode = fs::metadata(cluster.path("out")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{script}");
    }
}

fn unsuitable_destinations_are_refused(cluster: &Cluster) {
    for (script, reason) in [
        ("paxos-ctl backup /dev/null", "a device"),
        ("paxos-ctl backup - > /dev/null", "a device"),
        ("paxos-ctl backup - >> out", "a non-empty file"),
        ("paxos snapshot save >> out", "a non-empty file"),
        ("paxos-ctl backup pipe", "no reader"),
        ("ln -s gone/x dangling; paxos-ctl backup dangling", "a link to a missing file"),
        ("paxos-ctl backup out --keep 2", "requires a folder"),
        ("ssh -tt -F ssh_config node1 paxos snapshot save", "terminal"),
        ("ssh -F ssh_config node1 paxos snapshot save out", "without ssh"),
    ] {
        let output = sh(cluster, script).expect(exit::USAGE).output();
        assert!(output.contains(reason), "{script}: {output}");
    }
}

fn a_closed_pipe_makes_the_backup_fail(cluster: &Cluster) {
    // Make the backup larger than a pipe's buffer.
    sh(cluster, "head -c 500000 /dev/zero | paxos put large -").expect(0);
    for command in ["paxos snapshot save", "paxos-ctl backup -"] {
        let status =
            sh(cluster, &format!("{{ {command} || echo $? > status; }} | true; cat status"));
        assert_eq!(status.expect(0).stdout(), "1\n", "{command}");
        fs::remove_file(cluster.path("status")).unwrap();
    }
}

#[test]
fn backups_of_a_new_cluster_do_not_replace_those_of_the_lost_one() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    // `--keep 2` deletes the oldest backup, and ignores a file whose name has no timestamp.
    let older = "cp one all/paxos-20200101T000000Z.snapshot; cp one all/paxos-monday.snapshot";
    sh(&cluster, &format!("mkdir all; paxos-ctl backup one; {older}")).expect(0);
    sh(&cluster, "cp one all/paxos-20200102T000000Z.snapshot; paxos-ctl backup all --keep 2")
        .expect(0);
    let kept = file_names(&cluster, "all");
    assert_eq!((kept.len(), &*kept[0]), (3, "paxos-20200102T000000Z.snapshot"), "{kept:?}");

    // Replace the cluster with an empty one. Its backups neither overwrite nor displace the old
    // ones.
    sh(&cluster, "paxos-ctl destroy --confirm probe; paxos-ctl deploy --yes").expect(0);
    let result = sh(&cluster, "paxos-ctl backup one -o json").expect(0);
    assert!(result.output().contains("is from another cluster"), "{}", result.output());
    let renamed = result.json()["kept"].as_str().unwrap().to_owned();
    assert!(sh(&cluster, &format!("paxos export --from {renamed}")).stdout().contains("secret"));
    sh(&cluster, "paxos-ctl backup all --keep 1; paxos-ctl backup all --keep 1").expect(0);
    let now = file_names(&cluster, "all");
    assert!(now.len() == 4 && kept.iter().all(|name| now.contains(name)), "{now:?}");
    schedule_prints_systemd_units(&cluster);
}

fn schedule_prints_systemd_units(cluster: &Cluster) {
    let units = sh(cluster, "paxos-ctl backup all --keep 7 --schedule 03:15").expect(0).stdout();
    let folder = cluster.path("all").canonicalize().unwrap();
    let command = format!(" --keep=7 {}/\n", folder.display());
    assert!(units.contains("OnCalendar=03:15\n") && units.contains(&command), "{units}");
    // A newline would inject a setting into the unit.
    sh(cluster, "paxos-ctl backup all --keep 7 --schedule 'daily\nUser=x'").expect(exit::USAGE);
}

#[test]
fn an_hourly_schedule_leaves_the_daily_one_and_its_backups_alone() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    // Writes systemd units into the folder `u`. Returns a summary of all units there: the backup
    // folder of each service, and the schedule of each timer.
    let schedule = |args: &str| {
        let script = format!("mkdir -p u; paxos-ctl backup {args} --keep 2 --into u >/dev/null");
        let summarise = r"cd u; grep -o 'OnCalendar=.*\|/all/.*' * | sed 's/paxos-backup-probe//'";
        sh(&cluster, &format!("{script} && {summarise}")).expect(0).stdout().replace('\n', " ")
    };
    let daily = ".service:/all/ .timer:OnCalendar=daily ";
    let hourly = ".hourly.service:/all/hourly/ .hourly.timer:OnCalendar=hourly ";
    assert_eq!(schedule("all/ --schedule daily"), daily);
    // A second schedule gets its own units and subfolder. Repeating a schedule changes nothing.
    for calendar in ["hourly", "hourly", "daily"] {
        assert_eq!(schedule(&format!("all/ --schedule {calendar}")), format!("{hourly}{daily}"));
    }
    // A link to the backup folder counts as the same folder.
    let linked = "mkdir all; ln -s all link; paxos-ctl backup link/ --keep 2 --schedule 04:00";
    let units =
        sh(&cluster, &format!("{linked} --into u -o json; rm u/*04-00*")).expect(0).stdout();
    assert!(units.contains("/link/04-00/"), "{units}");
    // `--replace` changes the first schedule.
    let replaced = schedule("all/ --schedule 03:15 --replace");
    assert_eq!(replaced, format!("{hourly}{}", daily.replace("daily", "03:15")));
}

#[test]
fn status_and_top_show_the_age_of_the_last_backup() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    let outputs = || {
        ["paxos status", "paxos-ctl status", "paxos top"]
            .map(|command| sh(&cluster, command).expect(0).stdout())
    };
    let ages = || {
        ["paxos status -o json", "paxos-ctl status -o json"].map(|command| {
            sh(&cluster, command).expect(0).json()["last_backup"]["age_seconds"].as_u64()
        })
    };
    assert!(outputs().iter().all(|text| text.contains("no backup")), "{:?}", outputs());
    assert_eq!(ages(), [None; 2]);
    sh(&cluster, "paxos-ctl backup all/").expect(0);
    assert!(ages().iter().all(|age| age.is_some_and(|age| age < 600)), "{:?}", ages());
    // `top` caches its figures briefly.
    poll_until("all three commands show the age", || {
        let has_age = |line: &str| line.contains("backup") && line.contains(" ago");
        outputs().iter().all(|text| text.lines().any(has_age)).then_some(())
    });
}

#[test]
fn keep_ignores_damaged_backups_and_spares_those_with_newer_writes() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    // `--keep 2` does not count a truncated backup, so the older valid one stays.
    let [valid, truncated] = [1, 2].map(|day| format!("a/b/paxos-2020010{day}T000000Z.snapshot"));
    let script = format!(
        "paxos-ctl backup a/b/; mv a/b/* {valid}; head -c -9 {valid} > {truncated}; \
         paxos-ctl backup a/b/ --keep 2; test -e {valid}"
    );
    sh(&cluster, &script).expect(0);
    // Overwrite the truncated file with a backup of six more writes. Then return the node to its
    // earlier data, as if it lagged. `--keep 1` must not delete the backup that has newer writes.
    let directory = cluster.directory("node1").display().to_string();
    let script = format!(
        "paxos-ctl stop --yes; cp -a {directory} old; paxos-ctl start; \
         for k in a b c d e f; do paxos put $k 1; done; \
         paxos-ctl backup {truncated}; paxos-ctl stop --yes; rm -r {directory}; \
         mv old {directory}; paxos-ctl start"
    );
    sh(&cluster, &script).expect(0);
    sh(&cluster, &format!("paxos-ctl backup a/b/ --keep 1; test -e {truncated} -a ! -e {valid}"))
        .expect(0);
    // A schedule can be created for the same folder.
    sh(&cluster, "paxos-ctl backup a/b/ --keep 1 --schedule daily --into .; ls ./*.timer")
        .expect(0);
}

#[test]
fn a_compressed_backup_is_restored_from_a_pipe_with_a_warning_about_its_size() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    let fill = "for k in a b c; do head -c 1000000 /dev/zero | paxos put $k -; done";
    sh(&cluster, &format!("{fill}; paxos-ctl backup - | gzip > b.gz")).expect(0);
    for script in ["paxos snapshot info b.gz", "gunzip < b.gz | paxos snapshot info -"] {
        assert!(sh(&cluster, script).expect(0).stdout().contains("keys     4\n"), "{script}");
    }
    sh(&cluster, "head -c 2000 b.gz | paxos snapshot info /dev/stdin").expect(exit::CORRUPT);
    // While the cluster exists, a dry run validates the file but refuses to restore it.
    let message =
        sh(&cluster, "paxos-ctl restore b.gz --dry-run").expect(exit::BAD_SETTINGS).output();
    assert!(message.contains("is valid"), "{message}");

    // The new cluster's size limit is lower than the 3 MB in the backup.
    sh(&cluster, "paxos-ctl destroy --confirm probe").expect(0);
    let limit = "  vars:\n    paxos_settings: {store_bytes_max: 2MiB}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", limit));
    let plan =
        sh(&cluster, "paxos-ctl restore b.gz --dry-run").expect(exit::CHANGES_PENDING).stdout();
    assert!(plan.contains("store_bytes_max is 2.0 MiB") && plan.contains(", taken 20"), "{plan}");
    assert!(!cluster.path("keys").exists(), "a dry run changed something");
    let restored = sh(&cluster, "cat b.gz | paxos-ctl restore - --yes -o json").expect(0).json();
    assert!(restored["warning"].as_str().unwrap().contains("store_bytes_max"), "{restored}");
    assert_eq!(cluster.paxos("node1", "get k").expect(0).stdout(), "secret\n");
    assert!(!cluster.path("keys/restore.snapshot").exists());
}

#[test]
fn the_backup_permission_allows_nothing_else_and_only_a_stored_backup_is_recorded() {
    let _permit = permit::ordinary();
    let cluster = cluster_with_data();
    // Returns the time of the last backup according to the node's metrics, or 0 if there is none.
    let last_backup_time = || {
        let page = poll_until("the node responds", || {
            Some(cluster.paxos("node1", "metrics")).filter(|result| result.code() == 0)
        });
        let page = page.stdout();
        let mut lines = page.lines();
        let line = lines.find_map(|line| line.strip_prefix("paxos_last_backup_timestamp_seconds "));
        line.unwrap().parse::<u64>().unwrap()
    };
    for (name, permission) in [("saver", "backup"), ("writer", "write")] {
        cluster.keys(&["issue", name, "--role", permission]).expect(0);
        sh(&cluster, &format!("paxos-ctl ssh-config --person {name} > {name}")).expect(0);
    }
    for args in
        ["saver get k", "saver put k v", "writer snapshot save b", "writer snapshot confirm"]
    {
        sh(&cluster, &format!("paxos -F {args}")).expect(exit::DENIED);
    }
    // A backup that is piped away, or that comes from a possibly stale local read, is not recorded.
    sh(&cluster, "paxos -F saver snapshot save > unchecked").expect(0);
    sh(&cluster, "paxos-ctl backup - | cat > piped; paxos-ctl backup stale --local").expect(0);
    assert_eq!(last_backup_time(), 0);
    // A backup that was saved to a folder is recorded, and the record survives a restart.
    sh(&cluster, "paxos -F saver snapshot save folder/ --keep 1").expect(0);
    let confirmed = last_backup_time();
    assert!(confirmed > 0 && file_names(&cluster, "folder").len() == 1);
    cluster.kill("node1");
    cluster.start_node("node1");
    assert_eq!(last_backup_time(), confirmed);
}
