//! Questions before something is lost.

use std::io::{self, IsTerminal};

use crate::v2::password::read_line;
use quoin_cli::exit::Exit;
use quoin_cli::output;

/// Whether a person can be asked: input and output are terminals.
pub(super) fn is_possible() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

/// Asks on standard error, so that the output stays what it is. All but a yes is a no.
pub(super) async fn confirm(question: &str) -> Result<bool, Exit> {
    output::complain(&format!("{question} [y/N] "));
    // The runtime keeps the connection alive meanwhile.
    let line = tokio::task::spawn_blocking(read_line).await.map_err(Exit::failure)??;
    Ok(is_yes(&line))
}

fn is_yes(line: &[u8]) -> bool {
    let line = line.trim_ascii();
    line.eq_ignore_ascii_case(b"y") || line.eq_ignore_ascii_case(b"yes")
}

/// Returns a number of keys in words.
pub(super) fn keys(count: u64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_is_one() {
        for (line, expected) in
            [("y", true), (" YES \r", true), ("", false), ("n", false), ("yesterday", false)]
        {
            assert_eq!(is_yes(line.as_bytes()), expected, "{line:?}");
        }
    }
}
