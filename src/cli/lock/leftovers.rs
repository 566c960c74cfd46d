//! Names the processes that a command has left running.

use crate::wire::show::escape::printable;
use rustix::process::Pid;
use std::fs;

/// More would not help a person who reads the message.
const NAMED_MAX: usize = 10;

/// The processes of a group, as in `gzip (pid 7), sleep (pid 9)`. None if `/proc` shows none.
pub(super) fn named(group: Pid) -> Option<String> {
    let stats = fs::read_dir("/proc").ok()?.flatten().map(|it| fs::read(it.path().join("stat")));
    let mut names: Vec<String> = stats.filter_map(|stat| member(&stat.ok()?, group)).collect();
    let more = names.len().saturating_sub(NAMED_MAX);
    names.truncate(NAMED_MAX);
    names.extend((more > 0).then(|| format!("and {more} more")));
    (!names.is_empty()).then(|| names.join(", "))
}

/// proc_pid_stat(5): `PID (NAME) STATE PARENT GROUP …`. The name may hold any byte.
fn member(stat: &[u8], group: Pid) -> Option<String> {
    let (open, close) = (memchr::memchr(b'(', stat)?, memchr::memrchr(b')', stat)?);
    let mut fields = std::str::from_utf8(&stat[close + 1..]).ok()?.split_whitespace();
    let is_member = fields.next()? != "Z" && fields.nth(1)?.parse() == Ok(group.as_raw_pid());
    let (pid, name) = (printable(stat[..open].trim_ascii()), printable(stat.get(open + 1..close)?));
    is_member.then(|| format!("{name} (pid {pid})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_running_members_are_named_whatever_their_names_hold() {
        let member = |stat: &[u8]| member(stat, Pid::from_raw(7).unwrap());
        assert_eq!(member(b"9 (a) S 1 8) S 1 7 7\n").unwrap(), "a) S 1 8 (pid 9)");
        assert!(!member(b"9 (\x1b[2J) S 1 7 7").unwrap().contains('\x1b'));
        for stat in [&b"9 (gzip) Z 1 7 7"[..], b"9 (gzip) S 7 8 7", b") S 1 7 (", b""] {
            assert_eq!(member(stat), None);
        }
    }
}
