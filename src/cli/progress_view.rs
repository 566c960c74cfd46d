//! A live progress display at the bottom of the terminal. It has one line per active host, showing
//! the current action, the elapsed time and the progress of a binary upload.
//!
//! The display is drawn on standard error, and only if that is a terminal with cursor movement.
//! `NO_COLOR` and `TERM=dumb` disable it. All other output must go through [`suspend`], which hides
//! the display during the write, so that the two do not get mixed up.
//!
//! An error in drawing the display never fails the command.

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle, TermLike};
use paxos_ssh_interface::files::environment;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The interval between spinner frames.
const TICK: Duration = Duration::from_millis(120);

/// The maximum redraw rate. It is low because the terminal may be on a slow connection.
const DRAWN_PER_SECOND: u8 = 10;

/// The size that is assumed if the terminal reports none.
const SIZE_DEFAULT: (u16, u16) = (24, 80);

/// The characters that animate the spinner, in ASCII so that every terminal can show them. The last
/// character, a space, is not part of the animation. It replaces the spinner when the work is
/// finished.
const SPINNER: &str = r"-\|/ ";

/// The characters for the filled part, the tip and the empty part of a progress bar.
const BAR: &str = "=> ";

/// The active display.
static SHOWN: Mutex<Option<MultiProgress>> = Mutex::new(None);

fn shown() -> MutexGuard<'static, Option<MultiProgress>> {
    SHOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `write` with the display temporarily hidden.
pub(super) fn suspend<T>(write: impl FnOnce() -> T) -> T {
    let lines = shown().clone();
    match lines {
        Some(lines) => lines.suspend(write),
        None => write(),
    }
}

/// Removes the display permanently, before the process exits.
pub(super) fn remove() {
    if let Some(lines) = shown().take() {
        let _ignored = lines.clear();
        lines.set_draw_target(ProgressDrawTarget::hidden());
    }
}

/// Returns whether standard error supports the display and the user has not disabled it.
pub(super) fn is_wanted() -> bool {
    let dumb = environment::variable("TERM").is_none_or(|term| term == "dumb");
    io::stderr().is_terminal() && !dumb && environment::variable("NO_COLOR").is_none()
}

/// The progress display for the current step.
pub(super) struct LiveDisplay {
    lines: MultiProgress,
    styles: LineStyles,
    /// The line that shows the step itself.
    step: Option<ProgressBar>,
    /// The node name and step description, if the step applies to a single node.
    of_node: Option<(String, String)>,
    /// One line for each node with activity during this step, by node name. The node in `of_node`
    /// has no entry, because its activity is shown on the step's own line.
    nodes: BTreeMap<String, ProgressBar>,
}

impl Drop for LiveDisplay {
    fn drop(&mut self) {
        self.clear();
        *shown() = None;
    }
}

impl LiveDisplay {
    /// Creates a display on standard error. The node names determine the column width.
    pub(super) fn on_terminal(names: &[String]) -> LiveDisplay {
        LiveDisplay::on(Box::<Terminal>::default(), names)
    }

    fn on(terminal: Box<dyn TermLike>, names: &[String]) -> LiveDisplay {
        let target = ProgressDrawTarget::term_like_with_hz(terminal, DRAWN_PER_SECOND);
        let lines = MultiProgress::with_draw_target(target);
        *shown() = Some(lines.clone());
        let styles = LineStyles::new(names);
        LiveDisplay { lines, styles, step: None, of_node: None, nodes: BTreeMap::new() }
    }

    /// Removes the lines of the current step.
    pub(super) fn clear(&mut self) {
        let nodes = std::mem::take(&mut self.nodes).into_values();
        for line in self.step.take().into_iter().chain(nodes) {
            line.finish_and_clear();
            self.lines.remove(&line);
        }
        self.of_node = None;
    }

    /// Clears the previous step and shows a new step.
    pub(super) fn step(&mut self, node: Option<&str>, what: &str) {
        self.clear();
        let styled = if node.is_some() { &self.styles.node } else { &self.styles.step };
        self.step = Some(self.add(styled, node.unwrap_or_default(), what));
        self.of_node = node.map(|node| (node.to_owned(), what.to_owned()));
    }

    fn add(&self, styled: &ProgressStyle, node: &str, what: &str) -> ProgressBar {
        let line = ProgressBar::no_length().with_style(styled.clone());
        let line = self.lines.add(line.with_prefix(node.to_owned()).with_message(what.to_owned()));
        line.enable_steady_tick(TICK);
        line
    }

    /// Shows that the action `what` has started on a node's host.
    pub(super) fn begins(&mut self, node: &str, what: &str) {
        if let (Some(line), Some(step)) = (&self.step, self.step_of(node)) {
            line.set_message(format!("{step}: {what}"));
            return;
        }
        let styled = &self.styles.node;
        if let Some(line) = self.nodes.get(node) {
            line.reset();
            line.set_style(styled.clone());
            line.set_message(what.to_owned());
            line.enable_steady_tick(TICK);
        } else {
            let line = self.add(styled, node, what);
            self.nodes.insert(node.to_owned(), line);
        }
    }

    /// Marks a node's work as finished. Its line stays until the step ends, so that other lines do
    /// not jump.
    pub(super) fn ends(&mut self, node: &str) {
        if let (Some(line), Some(step)) = (&self.step, self.step_of(node)) {
            line.set_style(self.styles.node.clone());
            line.set_message(step.to_owned());
        } else if let Some(line) = self.nodes.get(node) {
            line.finish();
        }
    }

    /// Shows how many bytes of an executable were sent to a node.
    pub(super) fn sent(&mut self, node: &str, sent: u64, total: u64) {
        let step_line = self.step_of(node).and(self.step.as_ref());
        let Some(line) = step_line.or_else(|| self.nodes.get(node)) else { return };
        if line.length() != Some(total) {
            line.set_style(self.styles.bytes.clone());
            line.set_length(total);
        }
        line.set_position(sent);
    }

    /// Returns the current step's description if the step applies to `node`.
    fn step_of(&self, node: &str) -> Option<&str> {
        let (step_node, what) = self.of_node.as_ref()?;
        (step_node == node).then_some(what)
    }
}

/// The styles of lines. The elapsed time comes first, so that it stays in one column.
struct LineStyles {
    step: ProgressStyle,
    node: ProgressStyle,
    bytes: ProgressStyle,
}

impl LineStyles {
    fn new(names: &[String]) -> LineStyles {
        let width = names.iter().map(|name| name.chars().count()).max().unwrap_or_default();
        let styled = |template: String| {
            // An invalid template is a bug, but it should not abort the command.
            let style = ProgressStyle::with_template(&template);
            let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
            style.tick_chars(SPINNER).progress_chars(BAR)
        };
        let start = "{spinner:.cyan} {elapsed:>4}";
        let node = format!("{start} {{prefix:{width}.bold}}");
        let bytes = "[{wide_bar:.cyan}] {bytes}/{total_bytes}";
        LineStyles {
            step: styled(format!("{start} {{wide_msg}}")),
            node: styled(format!("{node} {{wide_msg}}")),
            bytes: styled(format!("{node} {{msg}} {bytes}")),
        }
    }
}

/// A buffered writer for the terminal on standard error. Write errors are ignored, because the
/// terminal may have been closed.
#[derive(Debug, Default)]
struct Terminal {
    buffer: Mutex<String>,
}

impl Terminal {
    fn keep(&self, text: std::fmt::Arguments<'_>) -> io::Result<()> {
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        buffer.write_fmt(text).map_err(io::Error::other)
    }

    fn size(&self) -> (u16, u16) {
        match rustix::termios::tcgetwinsize(io::stderr()) {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => (size.ws_row, size.ws_col),
            _ => SIZE_DEFAULT,
        }
    }
}

impl TermLike for Terminal {
    fn width(&self) -> u16 {
        self.size().1
    }

    fn height(&self) -> u16 {
        self.size().0
    }

    fn move_cursor_up(&self, n: usize) -> io::Result<()> {
        self.moved(n, 'A')
    }

    fn move_cursor_down(&self, n: usize) -> io::Result<()> {
        self.moved(n, 'B')
    }

    fn move_cursor_right(&self, n: usize) -> io::Result<()> {
        self.moved(n, 'C')
    }

    fn move_cursor_left(&self, n: usize) -> io::Result<()> {
        self.moved(n, 'D')
    }

    fn write_line(&self, text: &str) -> io::Result<()> {
        self.keep(format_args!("{text}\n"))
    }

    fn write_str(&self, text: &str) -> io::Result<()> {
        self.keep(format_args!("{text}"))
    }

    fn clear_line(&self) -> io::Result<()> {
        self.keep(format_args!("\r\x1b[2K"))
    }

    fn flush(&self) -> io::Result<()> {
        let mut buffer =
            std::mem::take(&mut *self.buffer.lock().unwrap_or_else(PoisonError::into_inner));
        // Move the cursor to the start of the line. If it stayed at the right edge, the `^C` that
        // the terminal echoes for Ctrl-C would wrap to a new line. The display does not know about
        // that extra line, so it would later erase one line too few.
        buffer.push('\r');
        let mut terminal = io::stderr().lock();
        // Ignore write errors, because indicatif stops drawing after an error.
        let _ignored = terminal.write_all(buffer.as_bytes()).and_then(|()| terminal.flush());
        Ok(())
    }
}

impl Terminal {
    /// Moves the cursor by `n` cells with an ECMA-48 escape sequence. `direction` selects the
    /// direction.
    fn moved(&self, n: usize, direction: char) -> io::Result<()> {
        match n {
            0 => Ok(()),
            n => self.keep(format_args!("\x1b[{n}{direction}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    /// Records what is drawn instead of showing it.
    #[derive(Debug, Clone, Default)]
    struct FakeTerminal(Arc<Mutex<String>>);

    impl TermLike for FakeTerminal {
        fn width(&self) -> u16 {
            100
        }
        fn move_cursor_up(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_down(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_right(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn move_cursor_left(&self, _: usize) -> io::Result<()> {
            Ok(())
        }
        fn write_line(&self, text: &str) -> io::Result<()> {
            self.write_str(&format!("{text}\n"))
        }
        fn write_str(&self, text: &str) -> io::Result<()> {
            self.0.lock().unwrap().push_str(text);
            Ok(())
        }
        fn clear_line(&self) -> io::Result<()> {
            Ok(())
        }
        fn flush(&self) -> io::Result<()> {
            Ok(())
        }
    }

    impl FakeTerminal {
        /// Forces a redraw, and returns what was drawn since the last call.
        fn drawn(&self, display: &LiveDisplay) -> String {
            for line in display.step.iter().chain(display.nodes.values()) {
                line.force_draw();
            }
            std::mem::take(&mut self.0.lock().unwrap())
        }
    }

    #[test]
    fn each_host_has_its_line_with_what_it_does_and_its_bytes() {
        let terminal = FakeTerminal::default();
        let names = ["n1", "node20"].map(str::to_owned);
        let mut display = LiveDisplay::on(Box::new(terminal.clone()), &names);
        display.step(None, "copy the binary to n1, node20");
        display.begins("n1", "copy the binary");
        display.begins("node20", "copy the binary");
        display.sent("n1", 3 << 20, 12 << 20);
        display.sent("node20", 12 << 20, 12 << 20);
        let drawn = terminal.drawn(&display);
        assert!(drawn.contains("0s copy the binary to n1, node20"), "{drawn}");
        assert!(drawn.contains("n1     copy the binary [=====") && drawn.contains("=>"), "{drawn}");
        assert!(drawn.contains(" 3.00 MiB/12.00 MiB"), "{drawn}");
        assert!(drawn.contains(" 12.00 MiB/12.00 MiB"), "{drawn}");
        display.ends("n1");
        display.step(Some("n1"), "restart");
        let drawn = terminal.drawn(&display);
        assert!(drawn.contains("n1     restart  "), "{drawn}");
        display.begins("n1", "stop it");
        let drawn = terminal.drawn(&display);
        assert!(drawn.contains("n1     restart: stop it"), "{drawn}");
        assert!(!drawn.contains("node20"), "its step is over: {drawn}");
        display.sent("nobody", 1, 2);
        display.ends("nobody");
        let written = suspend(|| 7);
        assert_eq!(written, 7);
        drop(display);
        assert!(shown().is_none(), "what is written now is written as it is");
    }
}
