//! The byte stream underneath an SSH connection: either a TCP socket, or the standard input and
//! output of a proxy command, like OpenSSH's ProxyCommand.
//!
//! A proxy command is started without a shell, and is killed when the connection closes. If it may
//! still be logging in to a bastion, it is first given time to finish, because sshd penalises
//! aborted logins. See [`super::unused_login`].

use super::terminal::{POLL_INTERVAL, Progress, TerminalLogin};
use super::unused_login::LoginAttempt;
use crate::command::show::escape::one_line;
use std::io;
use std::pin::Pin;
use std::process::Stdio;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};
use tokio::sync::{Notify, watch};

tokio::task_local! {
    /// Notified when this task reads the first output of a proxy command. That output comes from
    /// the node, so it shows that the node has been reached.
    pub static NODE_REACHED: Arc<Notify>;
}

/// A TCP socket or the pipes of a proxy command.
pub(crate) enum Stream {
    Dialled(TcpStream),
    Proxy(Box<ProxyProcess>),
}

/// A running proxy command.
pub(crate) struct ProxyProcess {
    /// The process and its output, until `drop` takes them. Dropping the process kills it.
    process: Option<(Child, ChildStdout)>,
    input: ChildStdin,
    /// How many of the next bytes to write have been sent already, by [`ProxyProcess::log_in`].
    sent_ahead: usize,
    /// Set while the command may still be logging in to a bastion. It becomes `None` once the
    /// command has produced output or exited.
    login: Option<LoginAttempt>,
}

/// How many bytes of the command's standard error are kept. The last bytes are kept, because the
/// error message comes after any banner.
const STDERR_BYTES_MAX: usize = 1024;

/// How long to wait for EOF on standard error. A child process of the command may keep the pipe
/// open.
const STDERR_WAIT: Duration = Duration::from_millis(200);

/// The tail of a proxy command's standard error. It is empty if no command was started.
#[derive(Default)]
pub struct StderrTail(Option<watch::Receiver<Vec<u8>>>);

impl StderrTail {
    fn of(mut stderr: ChildStderr) -> StderrTail {
        let (kept, tail) = watch::channel(Vec::new());
        tokio::spawn(async move {
            let mut chunk = [0; STDERR_BYTES_MAX];
            while let Ok(length @ 1..) = stderr.read(&mut chunk).await {
                kept.send_modify(|kept: &mut Vec<u8>| {
                    kept.extend_from_slice(&chunk[..length]);
                    kept.drain(..kept.len().saturating_sub(STDERR_BYTES_MAX));
                });
            }
        });
        StderrTail(Some(tail))
    }

    /// Returns the captured text as a single escaped line.
    pub async fn text(self) -> String {
        let Some(mut tail) = self.0 else { return String::new() };
        let end = async { while tail.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(STDERR_WAIT, end).await;
        let text = String::from_utf8_lossy(&tail.borrow()).into_owned();
        one_line(&text.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

impl ProxyProcess {
    /// Starts the proxy command for a host and port. If this process has a terminal, also waits for
    /// the command's first output, after which the command no longer prompts for a passphrase.
    ///
    /// A proxy that routes by the client's first bytes produces no output until it has seen them.
    /// The client's `version` line is therefore sent before the wait (RFC 4253, section 4.2). The
    /// caller writes that line as usual, and it is not sent again.
    pub(super) async fn log_in(
        args: &[String],
        target: (&str, u16),
        version: &str,
        terminal: &mut Option<TerminalLogin>,
        stderr: &mut StderrTail,
    ) -> io::Result<ProxyProcess> {
        let Some(terminal) = terminal else { return Self::start(args, target, None, stderr) };
        let mut running = None;
        loop {
            if running.is_none() && terminal.may_start() {
                let mut proxy = Self::start(args, target, Some(terminal), stderr)?;
                let line = format!("{version}\r\n");
                // If the command has exited, the handshake fails on reading its output.
                let _ = proxy.input.write_all(line.as_bytes()).await;
                proxy.sent_ahead = line.len();
                running = Some(proxy);
            }
            if let Some(mut proxy) = running.take() {
                match proxy.process.as_ref().map(|(_, output)| terminal.progress(output)) {
                    Some(Progress::Running) => running = Some(proxy),
                    // The command was killed for trying to prompt. The loop starts it again later.
                    Some(Progress::NeedsTerminal) => proxy.login = None,
                    Some(Progress::Finished) | None => return Ok(proxy),
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the proxy command, replacing `%h` with `host` and `%p` with `port`. The command's
    /// standard error is captured, so that failed connection attempts do not each print an error on
    /// the terminal.
    fn start(
        args: &[String],
        (host, port): (&str, u16),
        terminal: Option<&mut TerminalLogin>,
        stderr: &mut StderrTail,
    ) -> io::Result<ProxyProcess> {
        let filled = |arg: &String| fill(arg, host, port);
        let mut args = args.iter().map(filled);
        let nothing = || io::Error::new(io::ErrorKind::InvalidInput, "the proxy command is empty");
        let mut command = std::process::Command::new(args.next().ok_or_else(nothing)?);
        command.args(args);
        let mut command = Command::from(match &terminal {
            Some(terminal) => terminal.prepare(command),
            None => command,
        });
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn()?;
        if let Some((terminal, pid)) = terminal.zip(child.id()) {
            terminal.started(pid);
        }
        *stderr = child.stderr.take().map(StderrTail::of).unwrap_or_default();
        match (child.stdin.take(), child.stdout.take()) {
            (Some(input), Some(output)) => {
                let login = Some(LoginAttempt::begin(host, port));
                Ok(ProxyProcess { process: Some((child, output)), input, sent_ahead: 0, login })
            }
            _ => Err(io::Error::other("cannot open pipes to the proxy command")),
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some((_, output)) = &mut self.process else { return Poll::Ready(Ok(())) };
        let before = buf.filled().len();
        let read = Pin::new(output).poll_read(cx, buf);
        // The first completed read ends the login, whether it yields output, EOF or an error.
        let ends_login = read.is_ready() && self.login.take().is_some();
        if ends_login && buf.filled().len() > before {
            // `NODE_REACHED` is not set if the caller has no other node to try.
            let _ = NODE_REACHED.try_with(|reached| reached.notify_one());
        }
        read
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.sent_ahead == 0 {
            return Pin::new(&mut self.input).poll_write(cx, bytes);
        }
        let skipped = self.sent_ahead.min(bytes.len());
        self.sent_ahead -= skipped;
        Poll::Ready(Ok(skipped))
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        if let (Some(login), Some((child, output))) = (self.login.take(), self.process.take())
            && let (Some(pid), Ok(output)) = (child.id(), output.into_owned_fd())
        {
            login.finish_unused(pid, output, child);
        }
    }
}

/// Expands `%h`, `%p` and `%%` as OpenSSH does.
fn fill(arg: &str, host: &str, port: u16) -> String {
    let mut filled = String::new();
    let mut chars = arg.chars();
    while let Some(char) = chars.next() {
        match char {
            '%' => match chars.next() {
                Some('h') => filled.push_str(host),
                Some('p') => filled.push_str(&port.to_string()),
                Some('%') => filled.push('%'),
                Some(other) => filled.extend(['%', other]),
                None => filled.push('%'),
            },
            char => filled.push(char),
        }
    }
    filled
}

impl Stream {
    pub(crate) fn set_nodelay(&self) -> io::Result<()> {
        match self {
            Stream::Dialled(stream) => stream.set_nodelay(true),
            Stream::Proxy(_) => Ok(()),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Dialled(stream) => Pin::new(stream).poll_read(cx, buf),
            Stream::Proxy(proxy) => proxy.poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Dialled(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Proxy(proxy) => proxy.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Dialled(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Proxy(proxy) => Pin::new(&mut proxy.input).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Dialled(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Proxy(proxy) => Pin::new(&mut proxy.input).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_filled_in_as_by_openssh() {
        assert_eq!(fill("%h:%p", "db1", 22), "db1:22");
        assert_eq!(fill("100%% %C %", "db1", 22), "100% %C %");
    }

    #[tokio::test]
    async fn a_program_is_a_connection() {
        let args = ["sh", "-c", "echo $0 $1; exec cat", "%h", "%p"].map(str::to_owned);
        let proxy = ProxyProcess::start(&args, ("db1", 7022), None, &mut StderrTail::default());
        let mut stream = Stream::Proxy(Box::new(proxy.unwrap()));
        let mut output = [0; 9];
        stream.read_exact(&mut output).await.unwrap();
        assert_eq!(output, *b"db1 7022\n");
        stream.write_all(b"back").await.unwrap();
        let mut output = [0; 4];
        stream.read_exact(&mut output).await.unwrap();
        assert_eq!(output, *b"back");
    }
}
