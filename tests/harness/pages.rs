//! Runs the pages in `docs/` as tests: executes their commands and checks the output.
//!
//! One `bash` process runs a list of pages or sections, as if a reader pasted each block. Fenced
//! blocks are interpreted as follows:
//!
//! - An `sh` block is a step. Its lines are run together.
//! - A `text` block is the expected stdout and stderr of the preceding step. A step without one
//!   must print nothing.
//! - A step that follows a `<!-- not run: REASON -->` line is skipped, along with its output.
//! - A `<!-- test: COMMAND -->` line is a step that the reader does not see, such as a wait or an
//!   accident. It must print nothing.
//! - All other blocks are ignored.
//!
//! An ellipsis (the single character U+2026) marks output that varies between runs. It matches any
//! text within a line, including none; on a line of its own, it matches any number of lines.
//! Trailing whitespace, and blank lines at the start and end of a block, are ignored.
//!
//! Each session runs in its own directory, laid out like a built checkout with the binaries in
//! `target/release` and the scripts of `contrib/examples`. Pages use fixed ports, so a session gets
//! its own network namespace when run as root. All its processes are killed when it is dropped.

mod hosts;
mod matching;
mod page;
mod session;

pub use hosts::on_hosts;
pub use matching::matches;
pub use page::{Page, Step};
pub use session::{Programs, Session};

use std::path::Path;

/// Reads the steps of `parts`, each with its location.
///
/// A part is a page's path relative to `docs/guides`. A suffix `#Heading` selects the text between
/// that heading and the next one.
///
/// # Errors
/// If a page cannot be read or parsed, or a part has no steps.
pub fn read(parts: &[&str]) -> Result<Vec<(String, Step)>, String> {
    let guides = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/guides");
    let mut steps = Vec::new();
    for part in parts {
        let (name, heading) = part.split_once('#').unwrap_or((part, ""));
        let text = std::fs::read_to_string(guides.join(name));
        let text = text.map_err(|error| format!("{name}: {error}"))?;
        let mut page = Page::parse(&text).map_err(|error| format!("{name}:{error}"))?;

        if !heading.is_empty() {
            page.steps.retain(|step| heading_above(&text, step.line) == Some(heading));
        }
        if page.steps.is_empty() {
            return Err(format!("{part} has no steps"));
        }
        steps.extend(page.steps.into_iter().map(|step| (format!("{name}:{}", step.line), step)));
    }
    Ok(steps)
}

/// Returns the title of the section that contains the 1-based `line`.
fn heading_above(text: &str, line: usize) -> Option<&str> {
    let heading = text.lines().take(line).filter(|line| line.starts_with("##")).last()?;
    Some(heading.trim_start_matches('#').trim())
}

/// Runs the steps of `parts` in one session. [`read`] describes the parts.
///
/// # Errors
/// If a part cannot be read, or a step prints unexpected output. The error shows the step, its
/// location, and the expected and actual output.
pub fn run(parts: &[&str], programs: &Programs) -> Result<(), String> {
    let steps = read(parts)?;
    let mut session = Session::start(programs)?;
    for (place, step) in &steps {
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
