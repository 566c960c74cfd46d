//! Runs a sidecar as a pod would, and sends it HTTP requests and `paxos` commands.

use super::Response;
use super::http_client::{encode_request, exchange};
use super::secret::issue_and_mount;
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use support::{ChildGuard, Cluster, CommandOutput, poll_until, run};

/// A running `paxos sidecar` that logs in to the cluster as `app`, with write permission.
pub struct Sidecar {
    pub process: ChildGuard,
    /// Holds the Secret, the HTTP socket `http.sock` and the command socket `paxos.sock`.
    pub folder: PathBuf,
    /// The serial number of the sidecar's first certificate.
    pub serial: String,
}

impl Sidecar {
    /// Starts a sidecar with these extra flags, and waits until it has reached the cluster.
    pub fn start(cluster: &Cluster, flags: &[&str]) -> Sidecar {
        Sidecar::start_with_log(cluster, flags, Stdio::inherit())
    }

    /// Like `start`, but sends the sidecar's log to `log`.
    pub fn start_with_log(cluster: &Cluster, flags: &[&str], log: Stdio) -> Sidecar {
        Sidecar::spawn(cluster, flags, log, &[])
    }

    /// Like `start_with_log`, with these additional environment variables.
    pub fn spawn(
        cluster: &Cluster,
        flags: &[&str],
        log: Stdio,
        variables: &[(&str, &str)],
    ) -> Sidecar {
        let folder = cluster.path("sidecar");
        fs::create_dir_all(folder.join("secret")).unwrap();
        let serial = issue_and_mount(cluster);
        Sidecar::spawn_in(folder, serial, flags, log, variables)
    }

    /// Starts `count` sidecars that share one certificate.
    pub fn start_several(cluster: &Cluster, count: usize) -> Vec<Sidecar> {
        let mut sidecars = vec![Sidecar::start(cluster, &[])];
        for number in 1..count {
            let folder = cluster.path(&format!("sidecar{number}"));
            fs::create_dir(&folder).unwrap();
            std::os::unix::fs::symlink(sidecars[0].folder.join("secret"), folder.join("secret"))
                .unwrap();
            let serial = sidecars[0].serial.clone();
            sidecars.push(Sidecar::spawn_in(folder, serial, &[], Stdio::inherit(), &[]));
        }
        sidecars
    }

    fn spawn_in(
        folder: PathBuf,
        serial: String,
        flags: &[&str],
        log: Stdio,
        variables: &[(&str, &str)],
    ) -> Sidecar {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.args(["sidecar", "--api-socket"]).arg(folder.join("http.sock"));
        command.arg("--socket").arg(folder.join("paxos.sock")).args(flags);
        // Pass one setting through the environment, as a pod would.
        command.env("PAXOS_CFG__SSH_CONFIG", folder.join("secret/ssh_config"));
        command.envs(variables.iter().copied());
        command.env_remove("SSH_AUTH_SOCK").stdin(Stdio::null()).stderr(log);
        let process = ChildGuard(command.spawn().unwrap());
        let sidecar = Sidecar { process, folder, serial };
        poll_until("the sidecar reached the cluster", || {
            let stream = UnixStream::connect(sidecar.folder.join("http.sock")).ok()?;
            (exchange(stream, "GET /startupz", "", b"").status == 200).then_some(())
        });
        sidecar
    }

    /// Sends an HTTP request to the sidecar's socket, and reads the response. `target` is a method
    /// and a path, such as `GET /readyz`. Each line of `headers` must end with CRLF.
    #[track_caller]
    pub fn request_with(&self, target: &str, headers: &str, body: &[u8]) -> Response {
        let stream = UnixStream::connect(self.folder.join("http.sock")).unwrap();
        exchange(stream, target, headers, body)
    }

    /// Like `request_with`, without extra headers or a body.
    #[track_caller]
    pub fn request(&self, target: &str) -> Response {
        self.request_with(target, "", b"")
    }

    /// Builds a `paxos` command that uses the sidecar's socket, as in an application's container.
    pub fn paxos_command(&self) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.env("PAXOS_SOCKET", self.folder.join("paxos.sock"));
        command
    }

    /// Runs `paxos ARGS` through the sidecar. The arguments are bytes, because keys need not be
    /// UTF-8.
    pub fn paxos(&self, args: &[&[u8]], input: &[u8]) -> CommandOutput {
        run(self.paxos_command().args(args.iter().map(|arg| OsStr::from_bytes(arg))), input)
    }

    /// Grants a lease for an hour, and returns its ID.
    pub fn grant_lease(&self) -> String {
        let granted = self.request("POST /v1/lease?ttl=1h").expect(200).json();
        granted["lease"].as_str().unwrap().to_owned()
    }

    /// Returns the value of a metric. `name` includes its labels.
    pub fn metric(&self, name: &str) -> String {
        let page = String::from_utf8(self.request("GET /metrics").expect(200).body).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {name} in\n{page}")).to_owned()
    }

    /// Waits until the sidecar reports that it cannot use the credentials in its Secret.
    pub fn wait_for_failed_reload(&self) {
        poll_until("the sidecar reports a failed reload", || {
            let name = "paxos_sidecar_keys_last_reload_successful";
            (self.metric(name) == "0").then_some(())
        });
    }

    /// Waits until the sidecar has reloaded its credentials exactly once.
    pub fn wait_for_first_reload(&self) {
        let has_reloaded = || self.metric("paxos_sidecar_keys_reloads_total") == "1";
        poll_until("the credentials are reloaded", || has_reloaded().then_some(()));
    }

    /// Sends a request, and streams the raw lines of the response, including the status line, the
    /// headers and the chunk sizes.
    pub fn response_lines(
        &self,
        target: &str,
        headers: &str,
    ) -> impl Iterator<Item = String> + use<> {
        BufReader::new(self.send(target, headers, b"")).lines().map(Result::unwrap)
    }

    /// Sends a request without reading the response.
    pub fn send(&self, target: &str, headers: &str, body: &[u8]) -> UnixStream {
        let mut stream = UnixStream::connect(self.folder.join("http.sock")).unwrap();
        stream.set_read_timeout(Some(support::COMMAND_TIMEOUT)).unwrap();
        stream.write_all(&encode_request(target, headers, body)).unwrap();
        stream
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.0), signal).unwrap();
    }
}
