//! Confirmation prompts for destructive commands.

use std::io::{self, IsTerminal};

use crate::target;
use crate::v2::password::read_line;
use quoin_cli::exit::Exit;
use quoin_cli::output;

/// Returns whether a prompt is possible: both stdin and stdout must be terminals.
pub(super) fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Asks a yes/no question on stderr, leaving stdout unaffected. Only `y` or `yes` confirms.
pub(super) async fn confirm(question: &str) -> Result<bool, Exit> {
    target::current().inspect(|target| target.announce());
    output::eprint(&format!("{question} [y/N] "));
    // Read on a blocking thread, so that the runtime can keep the connection alive.
    let line = tokio::task::spawn_blocking(read_line).await.map_err(Exit::failure)??;
    Ok(is_yes(&line))
}

fn is_yes(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    line.eq_ignore_ascii_case(b"y") || line.eq_ignore_ascii_case(b"yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms() {
        for (line, expected) in
            [("y", true), (" YES \r", true), ("", false), ("n", false), ("yesterday", false)]
        {
            assert_eq!(is_yes(line.as_bytes()), expected, "{line:?}");
        }
    }
}
