//! Finds the processes that are left over from a command run by `paxos lock`. It searches `/proc`
//! for members of the command's process group.

use crate::wire::show::escape::printable;
use rustix::process::Pid;
use std::fs;

/// The maximum number of processes listed in a message, to keep it readable.
const LISTED_MAX: usize = 10;

/// A member of a process group.
#[derive(Debug, PartialEq, Eq)]
struct Member {
    name: String,
    /// Whether the process is a zombie.
    is_zombie: bool,
}

fn members(group: Pid) -> impl Iterator<Item = Member> {
    let folders = fs::read_dir("/proc").into_iter().flatten().flatten();
    folders.filter_map(move |it| member(&fs::read(it.path().join("stat")).ok()?, group))
}

/// Returns whether the group is non-empty and contains only zombies, which happens when their
/// parent does not reap them.
pub(super) fn are_all_dead(group: Pid) -> bool {
    let mut members = members(group).peekable();
    members.peek().is_some() && members.all(|member| member.is_zombie)
}

/// Lists the live processes of a group, as in `gzip (pid 7), sleep (pid 9)`. Returns `None` if no
/// process is found.
pub(super) fn describe(group: Pid) -> Option<String> {
    let running = members(group).filter(|member| !member.is_zombie);
    let mut names: Vec<String> = running.map(|member| member.name).collect();
    let more = names.len().saturating_sub(LISTED_MAX);
    names.truncate(LISTED_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}

/// Parses a `stat` file, and returns the process if it belongs to `group`. The format is
/// `PID (NAME) STATE PARENT GROUP …`, where the name may contain any byte (proc_pid_stat(5)).
fn member(stat: &[u8], group: Pid) -> Option<Member> {
    let (open, close) = (memchr::memchr(b'(', stat)?, memchr::memrchr(b')', stat)?);
    let mut fields = std::str::from_utf8(&stat[close + 1..]).ok()?.split_whitespace();
    let is_zombie = fields.next()? == "Z";
    let is_member = fields.nth(1)?.parse() == Ok(group.as_raw_pid());
    let (pid, name) = (printable(stat[..open].trim_ascii()), printable(stat.get(open + 1..close)?));
    is_member.then(|| Member { name: format!("{name} (pid {pid})"), is_zombie })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_found_whatever_their_names_hold() {
        let member = |stat: &[u8]| member(stat, Pid::from_raw(7).unwrap());
        assert_eq!(member(b"9 (a) S 1 8) S 1 7 7\n").unwrap().name, "a) S 1 8 (pid 9)");
        assert!(!member(b"9 (\x1b[2J) S 1 7 7").unwrap().name.contains('\x1b'));
        assert!(member(b"9 (gzip) Z 1 7 7").unwrap().is_zombie);
        for stat in [&b"9 (gzip) S 7 8 7"[..], b") S 1 7 (", b""] {
            assert_eq!(member(stat), None);
        }
    }
}
