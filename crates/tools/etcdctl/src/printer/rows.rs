//! Streams lists of any length, as one line per item or as a single JSON object.
//!
//! See [`super::Print`] for single responses, which are printed all at once.

use quoin_cli::exit::Exit;
use quoin_cli::progress::{Measure, ProgressGuard};
use quoin_gocompat::{hex_escape, one_line};

use super::json::JsonObjectBuilder;
use super::{CtlFormat, CtlWriter, Printer, unsupported};

/// An item of a streamed list.
pub(crate) trait StreamedRow {
    /// Formats the item for the simple format, including the trailing newline.
    fn line(&self, hex: bool) -> Vec<u8>;

    /// Formats the item as JSON.
    fn json(&self) -> String;
}

/// A writer for one list. Call [`Rows::begin`] once, write the items, then call [`Rows::end`].
#[derive(Debug)]
pub(crate) struct Rows {
    /// The name of the JSON field that holds the list.
    name: &'static str,
    pub(crate) is_json: bool,
    hex: bool,
    is_first: bool,
}

impl Rows {
    /// Creates a writer. Fails for formats that need the whole list or a protobuf message.
    pub(crate) fn new(name: &'static str, printer: Printer) -> Result<Self, Exit> {
        let is_json = match printer.format {
            CtlFormat::Simple => false,
            CtlFormat::Json => true,
            CtlFormat::Fields => return Err(unsupported("fields")),
            CtlFormat::Protobuf => return Err(unsupported("protobuf")),
            CtlFormat::Table => return Err(unsupported("table")),
        };
        Ok(Self { name, is_json, hex: printer.style.hex, is_first: true })
    }

    /// Starts a progress indicator, except for JSON: the indicator would overwrite its unfinished
    /// line.
    pub(crate) fn progress(&self, label: &'static str, measure: Measure) -> Option<ProgressGuard> {
        (!self.is_json).then(|| ProgressGuard::start(label, measure))
    }

    /// Writes the JSON prefix, which includes `revision`. Writes nothing in the simple format.
    pub(crate) fn begin(&self, output: CtlWriter<'_>, revision: i64) -> Result<(), Exit> {
        if self.is_json {
            write!(output, "{{\"revision\":{revision},\"{}\":[", self.name)?;
        }
        Ok(())
    }

    /// Writes a batch of items.
    pub(crate) fn write(
        &mut self,
        output: CtlWriter<'_>,
        rows: &[impl StreamedRow],
    ) -> Result<(), Exit> {
        for row in rows {
            if self.is_json {
                let comma = if self.is_first { "" } else { "," };
                write!(output, "{comma}{}", row.json())?;
            } else {
                output.write_all(&row.line(self.hex))?;
            }
            self.is_first = false;
        }
        Ok(())
    }

    /// Closes the JSON list and appends the fields of `rest`. Writes nothing in the simple format.
    pub(crate) fn end(&self, output: CtlWriter<'_>, rest: JsonObjectBuilder) -> Result<(), Exit> {
        if self.is_json {
            let rest = rest.end();
            let comma = if rest == "{}" { "" } else { "," };
            writeln!(output, "]{comma}{}", &rest[1..])?;
        }
        Ok(())
    }
}

/// Formats a key for one line of output: in hexadecimal with `hex`, otherwise quoted if it is not
/// plain text.
pub(crate) fn format_key(key: &[u8], hex: bool) -> Vec<u8> {
    if hex { hex_escape(key) } else { one_line(key) }.into_bytes()
}
