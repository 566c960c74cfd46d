//! Backups into and out of pipes, links, folders and compressed files.

use crate::coordination::shell;
use crate::permit;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{ALL_ROLES, Cluster, CommandOutput, Quorums, poll_until, run};

fn one_node() -> Cluster {
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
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

fn names(cluster: &Cluster, folder: &str) -> Vec<String> {
    let entries = fs::read_dir(cluster.path(folder)).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_backup_arrives_whole_and_private_wherever_it_is_sent() {
    let _permit = permit::ordinary();
    let cluster = one_node();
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
        sh(&cluster, &format!("rm -f out; {script}")).expect(0);
        let found = sh(&cluster, "paxos snapshot info out -o json").expect(0).json();
        assert_eq!(found["keys"], 1, "{script}");
        assert!(humantime::parse_rfc3339(found["time"].as_str().unwrap()).is_ok(), "{found}");
        let mode = fs::metadata(cluster.path("out")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{script}");
    }
    for (script, why) in [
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
        let said = sh(&cluster, script).expect(64).output();
        assert!(said.contains(why), "{script}: {said}");
    }
    sh(&cluster, "head -c 500000 /dev/zero | paxos put large -").expect(0);
    for command in ["paxos snapshot save", "paxos-ctl backup -"] {
        let cut = sh(&cluster, &format!("{{ {command} || echo $? > status; }} | true; cat status"));
        assert_eq!(cut.expect(0).stdout(), "1\n", "{command}");
        fs::remove_file(cluster.path("status")).unwrap();
    }
}

#[test]
fn backups_of_a_lost_cluster_outlast_those_of_its_empty_successor() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let older = "cp one all/paxos-20200101T000000Z.snapshot; cp one all/paxos-monday.snapshot";
    sh(&cluster, &format!("mkdir all; paxos-ctl backup one; {older}")).expect(0);
    sh(&cluster, "cp one all/paxos-20200102T000000Z.snapshot; paxos-ctl backup all --keep 2")
        .expect(0);
    let kept = names(&cluster, "all");
    assert_eq!((kept.len(), &*kept[0]), (3, "paxos-20200102T000000Z.snapshot"), "{kept:?}");

    sh(&cluster, "paxos-ctl destroy --confirm probe; paxos-ctl deploy --yes").expect(0);
    let told = sh(&cluster, "paxos-ctl backup one -o json").expect(0);
    assert!(told.output().contains("is from another cluster"), "{}", told.output());
    let aside = told.json()["kept"].as_str().unwrap().to_owned();
    assert!(sh(&cluster, &format!("paxos export --from {aside}")).stdout().contains("secret"));
    sh(&cluster, "paxos-ctl backup all --keep 1; paxos-ctl backup all --keep 1").expect(0);
    let now = names(&cluster, "all");
    assert!(now.len() == 4 && kept.iter().all(|name| now.contains(name)), "{now:?}");

    let units = sh(&cluster, "paxos-ctl backup all --keep 7 --schedule 03:15").expect(0).stdout();
    let folder = cluster.path("all").canonicalize().unwrap();
    let command = format!(" --keep=7 {}/\n", folder.display());
    assert!(units.contains("OnCalendar=03:15\n") && units.contains(&command), "{units}");
    sh(&cluster, "paxos-ctl backup all --keep 7 --schedule 'daily\nUser=x'").expect(64);
}

#[test]
fn an_hourly_schedule_leaves_the_daily_one_and_its_backups_alone() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let schedule = |words: &str| {
        let script = format!("mkdir -p u; paxos-ctl backup {words} --keep 2 --into u >/dev/null");
        let seen = r"cd u; grep -o 'OnCalendar=.*\|/all/.*' * | sed 's/paxos-backup-probe//'";
        sh(&cluster, &format!("{script} && {seen}")).expect(0).stdout().replace('\n', " ")
    };
    let daily = ".service:/all/ .timer:OnCalendar=daily ";
    let hourly = ".hourly.service:/all/hourly/ .hourly.timer:OnCalendar=hourly ";
    assert_eq!(schedule("all/ --schedule daily"), daily);
    for again in ["hourly", "hourly", "daily"] {
        assert_eq!(schedule(&format!("all/ --schedule {again}")), format!("{hourly}{daily}"));
    }
    let linked = "mkdir all; ln -s all link; paxos-ctl backup link/ --keep 2 --schedule 04:00";
    let units =
        sh(&cluster, &format!("{linked} --into u -o json; rm u/*04-00*")).expect(0).stdout();
    assert!(units.contains("/link/04-00/"), "{units}");
    let replaced = schedule("all/ --schedule 03:15 --replace");
    assert_eq!(replaced, format!("{hourly}{}", daily.replace("daily", "03:15")));
}

#[test]
fn status_and_top_show_the_age_of_the_last_backup() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let shown = || {
        ["paxos status", "paxos-ctl status", "paxos top"]
            .map(|it| sh(&cluster, it).expect(0).stdout())
    };
    let ages = || {
        ["paxos status -o json", "paxos-ctl status -o json"]
            .map(|it| sh(&cluster, it).expect(0).json()["last_backup"]["age_seconds"].as_u64())
    };
    assert!(shown().iter().all(|text| text.contains("no backup")), "{:?}", shown());
    assert_eq!(ages(), [None; 2]);
    sh(&cluster, "paxos-ctl backup all/").expect(0);
    assert!(ages().iter().all(|age| age.is_some_and(|age| age < 600)), "{:?}", ages());
    // `top` caches its figures briefly.
    poll_until("all show an age", || {
        let has_age = |line: &str| line.contains("backup") && line.contains(" ago");
        shown().iter().all(|text| text.lines().any(has_age)).then_some(())
    });
}

#[test]
fn a_folder_keeps_sound_backups_and_those_with_newer_writes() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let [sound, cut] = [1, 2].map(|day| format!("a/b/paxos-2020010{day}T000000Z.snapshot"));
    let script = format!(
        "paxos-ctl backup a/b/; mv a/b/* {sound}; head -c -9 {sound} > {cut}; \
         paxos-ctl backup a/b/ --keep 2; test -e {sound}"
    );
    sh(&cluster, &script).expect(0);
    // Restore an old copy of the data directory, to simulate a lagging node.
    let directory = cluster.directory("node1").display().to_string();
    let script = format!(
        "paxos-ctl stop --yes; cp -a {directory} old; paxos-ctl start; \
         for k in a b c d e f; do paxos put $k 1; done; \
         paxos-ctl backup {cut}; paxos-ctl stop --yes; rm -r {directory}; mv old {directory}; \
         paxos-ctl start"
    );
    sh(&cluster, &script).expect(0);
    sh(&cluster, &format!("paxos-ctl backup a/b/ --keep 1; test -e {cut} -a ! -e {sound}"))
        .expect(0);
    sh(&cluster, "paxos-ctl backup a/b/ --keep 1 --schedule daily --into .; ls ./*.timer")
        .expect(0);
}

#[test]
fn a_compressed_backup_is_restored_from_a_pipe_with_a_warning_of_its_size() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let fill = "for k in a b c; do head -c 1000000 /dev/zero | paxos put $k -; done";
    sh(&cluster, &format!("{fill}; paxos-ctl backup - | gzip > b.gz")).expect(0);
    for script in ["paxos snapshot info b.gz", "gunzip < b.gz | paxos snapshot info -"] {
        assert!(sh(&cluster, script).expect(0).stdout().contains("keys     4\n"), "{script}");
    }
    sh(&cluster, "head -c 2000 b.gz | paxos snapshot info /dev/stdin").expect(65);
    assert!(
        sh(&cluster, "paxos-ctl restore b.gz --dry-run").expect(78).output().contains("is valid")
    );

    sh(&cluster, "paxos-ctl destroy --confirm probe").expect(0);
    let limit = "  vars:\n    paxos_settings: {store_bytes_max: 2MiB}\n";
    cluster.edit_inventory(|text| text.replace("  vars:\n", limit));
    let plan = sh(&cluster, "paxos-ctl restore b.gz --dry-run").expect(2).stdout();
    assert!(plan.contains("store_bytes_max is 2.0 MiB") && plan.contains(", taken 20"), "{plan}");
    assert!(!cluster.path("keys").exists(), "a dry run changed something");
    let done = sh(&cluster, "cat b.gz | paxos-ctl restore - --yes -o json").expect(0).json();
    assert!(done["warning"].as_str().unwrap().contains("store_bytes_max"), "{done}");
    assert_eq!(cluster.paxos("node1", "get k").expect(0).stdout(), "secret\n");
    assert!(!cluster.path("keys/restore.snapshot").exists());
}

#[test]
fn the_right_to_back_up_allows_nothing_else_and_only_a_stored_backup_counts() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let last = || {
        let page = poll_until("it answers", || {
            Some(cluster.paxos("node1", "metrics")).filter(|asked| asked.code() == 0)
        });
        let page = page.stdout();
        let mut lines = page.lines();
        let line = lines.find_map(|it| it.strip_prefix("paxos_last_backup_timestamp_seconds "));
        line.unwrap().parse::<u64>().unwrap()
    };
    for (name, right) in [("saver", "backup"), ("writer", "write")] {
        cluster.keys(&["issue", name, "--role", right]).expect(0);
        sh(&cluster, &format!("paxos-ctl ssh-config --person {name} > {name}")).expect(0);
    }
    for words in
        ["saver get k", "saver put k v", "writer snapshot save b", "writer snapshot confirm"]
    {
        sh(&cluster, &format!("paxos -F {words}")).expect(77);
    }
    sh(&cluster, "paxos -F saver snapshot save > unchecked").expect(0);
    sh(&cluster, "paxos-ctl backup - | cat > piped; paxos-ctl backup stale --local").expect(0);
    assert_eq!(last(), 0);
    sh(&cluster, "paxos -F saver snapshot save folder/ --keep 1").expect(0);
    let confirmed = last();
    assert!(confirmed > 0 && names(&cluster, "folder").len() == 1);
    cluster.kill("node1");
    cluster.start_node("node1");
    assert_eq!(last(), confirmed);
}
