//! Runs the pages in `docs/` as tests: executes their commands and checks the output.
//!
//! One `bash` process runs a page from top to bottom, as if a reader pasted each block. Fenced
//! blocks are interpreted as follows:
//!
//! - An `sh` block is a step. Its lines are run together.
//! - A `text` block is the expected stdout and stderr of the preceding step. A step without one
//!   must print nothing.
//! - A step that follows a `<!-- not run: REASON -->` line is skipped, along with its output.
//! - All other blocks are ignored.
//!
//! An ellipsis (the single character U+2026) marks output that varies between runs. It matches any
//! text within a line, including none; on a line of its own, it matches any number of lines.
//! Trailing whitespace, and blank lines at the start and end of a block, are ignored.
//!
//! Each session runs in its own directory, laid out like a built checkout with the binaries in
//! `target/release`. Pages use fixed ports, so a session gets its own network namespace when run as
//! root. All its processes are killed when it is dropped.

mod matching;
mod page;
mod session;

pub use matching::matches;
pub use page::{Page, Step};
pub use session::{Programs, Session};

use std::path::Path;

/// Runs every step of the page at `path`.
///
/// # Errors
/// If the page cannot be read or parsed, or a step prints unexpected output. The error shows the
/// step, its location, and the expected and actual output.
pub fn run(path: &Path, programs: &Programs) -> Result<(), String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("{path:?}: {error}"))?;
    let page = Page::parse(&text).map_err(|error| format!("{}:{error}", path.display()))?;
    let mut session = Session::start(programs)?;
    for step in &page.steps {
        let place = format!("{}:{}", path.display(), step.line);
        let printed = session.run(&step.commands);
        let printed = printed.map_err(|error| format!("{place}: {error}\n{}", step.commands))?;
        if !matches(&step.expected, &printed) {
            let Step { commands, expected, .. } = step;
            return Err(format!(
                "{place}: the step\n\n{commands}\nshould print\n\n{expected}\nbut with \
                 {} it printed\n\n{printed}",
                programs.name
            ));
        }
    }
    Ok(())
}
