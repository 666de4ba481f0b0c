//! The output of `almadia-store cli watch`: the status of a cluster, which is updated every second.

use std::io::{IsTerminal as _, Write as _};
use std::time::Duration;

use tokio::time::sleep;

use super::table::Seen;
use super::{NoNode, Nodes, print};
use crate::Failure;

/// The time between two updates of the screen.
const REDRAW: Duration = Duration::from_secs(1);

/// Shows the current status again every second, until the command is stopped.
pub(super) async fn watch(mut nodes: Nodes) -> Result<(), Failure> {
    let mut screen = Screen::begin()?;
    let mut seen = Seen::default();
    loop {
        let lines = match nodes.status().await {
            Ok((address, status)) => seen.lines(&address, &status),
            // The nodes may answer again later.
            Err(error) if error.is::<NoNode>() => vec![format!("no node answers: {error}")],
            Err(error) => return Err(error),
        };
        screen.show(lines)?;
        sleep(REDRAW).await;
    }
}

/// The output of the command. On a terminal, each new status replaces the previous one. In a file
/// or a pipe, it follows the previous one.
struct Screen {
    is_terminal: bool,
}

impl Screen {
    fn begin() -> std::io::Result<Self> {
        let mut out = std::io::stdout();
        let is_terminal = out.is_terminal();
        if is_terminal {
            // This opens a second screen, without a cursor.
            out.write_all(b"\x1b[?1049h\x1b[?25l")?;
            out.flush()?;
        }
        Ok(Self { is_terminal })
    }

    fn show(&mut self, mut lines: Vec<String>) -> Result<(), Failure> {
        if !self.is_terminal {
            lines.push(String::new());
            return print(&lines);
        }
        if let Some((width, height)) = terminal_size::terminal_size() {
            fit(&mut lines, usize::from(width.0), usize::from(height.0));
        }
        let picture = format!("\x1b[H{}\x1b[K\x1b[J", lines.join("\x1b[K\r\n"));
        let mut out = std::io::stdout();
        out.write_all(picture.as_bytes())?;
        Ok(out.flush()?)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        if self.is_terminal {
            let mut out = std::io::stdout();
            // If the terminal is closed, it needs no cursor.
            drop(out.write_all(b"\x1b[?25h\x1b[?1049l"));
            drop(out.flush());
        }
    }
}

/// Removes the lines and the ends of lines for which the terminal has no room.
fn fit(lines: &mut Vec<String>, width: usize, height: usize) {
    if lines.len() > height && height > 0 {
        let hidden = lines.len() - (height - 1);
        lines.truncate(height - 1);
        lines.push(format!("({hidden} more lines)"));
    }
    for line in lines {
        if let Some((at, _)) = line.char_indices().nth(width) {
            line.truncate(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::fit;

    #[test]
    fn lines_are_cut_to_the_terminal() {
        let mut lines = vec!["äöü".to_owned(), "b".to_owned(), "c".to_owned()];
        fit(&mut lines, 2, 3);
        assert_eq!(lines, ["äö", "b", "c"]);
        fit(&mut lines, 80, 2);
        assert_eq!(lines, ["äö", "(2 more lines)"]);
    }
}
