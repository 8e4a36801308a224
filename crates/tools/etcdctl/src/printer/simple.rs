//! Helpers for the simple output format.

use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_gocompat::hex_escape;

use super::{CtlWriter, Style};

/// Writes a key and its value on separate lines.
pub(super) fn pair(output: CtlWriter<'_>, style: Style, pair: &KeyValue) -> Result<(), Exit> {
    let mut bytes_line = |bytes: &[u8]| {
        if style.hex {
            output.write_all(hex_escape(bytes).as_bytes())?;
        } else {
            output.write_all(bytes)?;
        }
        output.write_all(b"\n")
    };
    if !style.value_only {
        bytes_line(&pair.key)?;
    }
    Ok(bytes_line(&pair.value)?)
}

/// Writes one line for each row, the cells separated by commas.
pub(super) fn rows(output: CtlWriter<'_>, rows: &[Vec<String>]) -> Result<(), Exit> {
    for row in rows {
        writeln!(output, "{}", row.join(", "))?;
    }
    Ok(())
}
