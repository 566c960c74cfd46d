//! Resolves host names. All name resolution in the project goes through this module.
//!
//! The packaged binary links glibc statically, which includes the name services `files` and `dns`.
//! If `nsswitch.conf` lists any other service, such as `myhostname`, `resolve` or `mdns4_minimal`,
//! the static glibc loads the host's NSS module, and with it the host's glibc. If the two glibc
//! versions differ, the process crashes. On such a host, the static binary therefore runs the
//! host's `getent` instead.

mod cache;

use cache::LookupCache;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

const NSSWITCH_PATH: &str = "/etc/nsswitch.conf";

/// The name services that are built into glibc since version 2.34.
const BUILT_IN: [&str; 2] = ["files", "dns"];

/// The paths under which `getent` is tried. The absolute path is for a system service, which may
/// have no `PATH`. The lookup through `PATH` is for NixOS, which has no `/usr/bin/getent`.
const GETENT: [&str; 2] = ["/usr/bin/getent", "getent"];

/// The maximum output that is read from `getent`. It is enough for thousands of addresses.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// The timeout for `getent`. It exceeds the 30 s that the C library takes by default to give up on
/// three name servers.
const GETENT_TIMEOUT: Duration = Duration::from_secs(60);

static CACHE: LazyLock<LookupCache> = LazyLock::new(|| LookupCache::new(|host| resolve(host, 0)));

/// Resolves `host`. Blocks until the system's name services respond or time out.
pub(crate) fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let nsswitch =
        || String::from_utf8_lossy(&std::fs::read(NSSWITCH_PATH).unwrap_or_default()).into_owned();
    // `getent` is installed together with glibc. If it is missing, the host has no NSS modules that
    // could crash this process, so it is safe to fall through to the in-process lookup.
    if has_static_glibc()
        && needs_modules(&nsswitch())
        && let Some(getent) = start_getent(host)?
    {
        return read_getent(getent, port, GETENT_TIMEOUT);
    }
    #[expect(clippy::disallowed_methods, reason = "all name lookups go through this function")]
    Ok((host, port).to_socket_addrs()?.collect())
}

/// Like `resolve`, but takes an address of the form `HOST:PORT`.
pub fn resolve_address(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (host, port) = split(address)?;
    resolve(host, port)
}

/// Runs [`resolve`] on another thread. The lookup continues even if this future is dropped.
pub async fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if host.parse::<IpAddr>().is_ok() {
        return resolve(host, port);
    }
    Ok(with_port(CACHE.current(host).await?, port))
}

/// Like `look_up`, but falls back to the cached addresses if the lookup is slow or fails. They may
/// be stale, so the caller must verify which host it has reached.
pub(crate) async fn look_up_or_cached(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if host.parse::<IpAddr>().is_ok() {
        return resolve(host, port);
    }
    Ok(with_port(CACHE.current_or_last(host).await?, port))
}

/// Returns the cached addresses of `host`, or an empty list. Their port numbers are meaningless.
pub fn cached_addresses(host: &str) -> Vec<SocketAddr> {
    CACHE.last(host)
}

/// Seeds the cache with addresses that were saved by an earlier process.
pub fn seed_cache(host: &str, addresses: Vec<SocketAddr>) {
    CACHE.set_last(host, addresses);
}

fn with_port(mut addresses: Vec<SocketAddr>, port: u16) -> Vec<SocketAddr> {
    addresses.iter_mut().for_each(|address| address.set_port(port));
    addresses
}

/// Resolves a `HOST:PORT` to listen on. If the lookup is slow or fails, falls back to the cached
/// addresses, provided that they all still belong to this machine.
pub async fn look_up_own(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let (host, port) = split(address)?;
    // Binding succeeds only for an address of this machine. Port 0 stands for any free port.
    let is_own = |address: &SocketAddr| UdpSocket::bind(*address).is_ok();
    let last = with_port(cached_addresses(host), 0);
    if last.iter().all(is_own) {
        look_up_or_cached(host, port).await
    } else {
        look_up(host, port).await
    }
}

fn split(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::other("expected HOST:PORT"))
}

/// Returns whether glibc is linked statically. This inspects the loaded libraries at run time,
/// because `cargo rustc` can link the binary statically without setting any `cfg` in this crate.
fn has_static_glibc() -> bool {
    static IS_STATIC: LazyLock<bool> = LazyLock::new(|| {
        let maps = std::fs::read("/proc/self/maps").unwrap_or_default();
        ["/libc.so", "/libc-2."]
            .iter()
            .all(|name| memchr::memmem::find(&maps, name.as_bytes()).is_none())
    });
    cfg!(target_env = "gnu") && *IS_STATIC
}

/// Returns whether the text of nsswitch.conf(5) lists a service for `hosts` that is not built into
/// glibc, as in `hosts: files mdns4_minimal [NOTFOUND=return] dns`.
fn needs_modules(nsswitch: &str) -> bool {
    let lines = nsswitch.lines().filter_map(|line| line.split('#').next());
    let of_hosts = lines.filter_map(|line| line.trim_start().strip_prefix("hosts"));
    let outside_brackets = of_hosts.flat_map(|line| line.split(['[', ']']).step_by(2));
    let mut services = outside_brackets.flat_map(|part| part.split([' ', '\t', '\r', ':']));
    services.any(|service| !service.is_empty() && !BUILT_IN.contains(&service))
}

/// Spawns `getent ahosts` for `host`. Returns `None` if `getent` is not installed.
fn start_getent(host: &str) -> io::Result<Option<Child>> {
    for program in GETENT {
        let mut command = Command::new(program);
        command.args(["ahosts", "--", host]).stdin(Stdio::null()).stderr(Stdio::null());
        match command.stdout(Stdio::piped()).spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            started => return started.map(Some),
        }
    }
    Ok(None)
}

/// Returns the addresses that `getent` prints. Kills the process if it takes longer than `limit`.
fn read_getent(mut getent: Child, port: u16, limit: Duration) -> io::Result<Vec<SocketAddr>> {
    let output = getent.stdout.take();
    // Read on another thread, because a read from a pipe has no timeout.
    let (sender, receiver) = sync_channel(1);
    let reader = std::thread::Builder::new().name("getent".into()).spawn(move || {
        let mut text = Vec::new();
        let read = output.map(|out| out.take(OUTPUT_BYTES_MAX).read_to_end(&mut text));
        // Sending fails if the caller has timed out.
        let _ = sender.send(read.transpose().map(|_| text));
    });
    let timed_out = || io::Error::other(format!("\"getent ahosts\" timed out after {limit:?}"));
    let text = reader.and_then(|_| receiver.recv_timeout(limit).map_err(|_| timed_out())?);
    if text.is_err() {
        let _ = getent.kill();
    }
    // Ignore a failure of `wait`. Commands such as `paxos lock` reap all children of this process,
    // so `getent` may already have been reaped.
    let _ = getent.wait();
    let text = text?;
    let addresses = addresses(&String::from_utf8_lossy(&text), port);
    if addresses.is_empty() {
        return Err(io::Error::other("\"getent ahosts\" found no address for the host"));
    }
    Ok(addresses)
}

/// Parses the output of `getent ahosts`, which has one line `ADDRESS KIND [NAME]` for each
/// combination of address and socket type.
fn addresses(text: &str, port: u16) -> Vec<SocketAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let ip = words.next()?;
        if words.next() != Some("STREAM") {
            return None;
        }
        // Parse as a `SocketAddr`, because an IPv6 address may have a scope id such as `%2`.
        format!("{ip}:{port}").parse().or_else(|_| format!("[{ip}]:{port}").parse()).ok()
    };
    text.lines().filter_map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_for_hosts_that_is_not_built_in_needs_a_module() {
        for (nsswitch, needs) in [
            ("", false),
            ("passwd: files systemd\nhosts:\tfiles dns # myhostname\r\n", false),
            ("#hosts: resolve\nhosts: files [ NOTFOUND = return ] dns", false),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
            ("  hosts : files[SUCCESS=return]myhostname", true),
            ("hosts: files\nhosts: resolve [!UNAVAIL=return] dns", true),
        ] {
            assert_eq!(needs_modules(nsswitch), needs, "{nsswitch}");
        }
    }

    #[test]
    fn each_address_of_getent_counts_once_and_in_its_order() {
        let text = "fe80::1%2       STREAM web1\nfe80::1%2       DGRAM\n10.0.0.7 STREAM\n\
                      10.0.0.7 RAW\nnonsense STREAM\n\n";
        let wanted = ["[fe80::1%2]:22", "10.0.0.7:22"].map(|it| it.parse().unwrap());
        assert_eq!(addresses(text, 22), wanted);
    }

    #[test]
    fn getent_and_the_c_library_agree_on_this_host() {
        let Some(getent) = start_getent("localhost").unwrap() else { return };
        let resolved = read_getent(getent, 7, GETENT_TIMEOUT).unwrap();
        let own = resolve_address("localhost:7").unwrap();
        assert!(resolved.iter().all(|address| own.contains(address)), "{resolved:?} {own:?}");
    }

    #[test]
    fn a_getent_that_hangs_is_killed_at_its_deadline() {
        let mut cat = Command::new("cat");
        let mut hung = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        // `cat` keeps running for as long as its stdin is open.
        let _input = hung.stdin.take();
        let error = read_getent(hung, 7, Duration::from_millis(20)).unwrap_err();
        assert!(error.to_string().contains("timed out after 20ms"), "{error}");
    }
}
