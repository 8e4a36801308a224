//! Lists of any length, written while they are read: a line for each item, or one JSON object.
//!
//! Not here: the responses of single requests, which are shown as a whole (see [`super::Print`]).

use quoin_cli::exit::Exit;
use quoin_cli::progress::{Measure, Progress};
use quoin_gocompat::{hex_escape, one_line};

use super::json::Object;
use super::{Format, Output, Printer, unsupported};

/// An item of a list.
pub(crate) trait Row {
    /// The line of the simple form, with its end.
    fn line(&self, hex: bool) -> Vec<u8>;

    /// The item as JSON.
    fn json(&self) -> String;
}

/// Writes the items of one list: [`Rows::begin`] once, then the items, then [`Rows::end`].
#[derive(Debug)]
pub(crate) struct Rows {
    /// The name of the list in JSON.
    name: &'static str,
    pub(crate) is_json: bool,
    hex: bool,
    is_first: bool,
}

impl Rows {
    /// Fails for forms that need the whole list, or a message of the API.
    pub(crate) fn new(name: &'static str, printer: Printer) -> Result<Self, Exit> {
        let is_json = match printer.format {
            Format::Simple => false,
            Format::Json => true,
            Format::Fields => return Err(unsupported("fields")),
            Format::Protobuf => return Err(unsupported("protobuf")),
            Format::Table => return Err(unsupported("table")),
        };
        Ok(Self { name, is_json, hex: printer.style.hex, is_first: true })
    }

    /// Shows progress below the list. JSON is one unfinished line, which that would overwrite.
    pub(crate) fn progress(&self, label: &'static str, measure: Measure) -> Option<Progress> {
        (!self.is_json).then(|| Progress::start(label, measure))
    }

    /// Writes what stands before the items.
    pub(crate) fn begin(&self, output: Output<'_>, revision: i64) -> Result<(), Exit> {
        if self.is_json {
            write!(output, "{{\"revision\":{revision},\"{}\":[", self.name)?;
        }
        Ok(())
    }

    /// Writes more items.
    pub(crate) fn write(&mut self, output: Output<'_>, rows: &[impl Row]) -> Result<(), Exit> {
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

    /// Writes what stands behind the items: in JSON the fields of `rest`.
    pub(crate) fn end(&self, output: Output<'_>, rest: Object) -> Result<(), Exit> {
        if self.is_json {
            let rest = rest.end();
            let comma = if rest == "{}" { "" } else { "," };
            writeln!(output, "]{comma}{}", &rest[1..])?;
        }
        Ok(())
    }
}

/// Returns a key for one line of output, quoted if it is not plain text.
pub(crate) fn shown(key: &[u8], hex: bool) -> Vec<u8> {
    if hex { hex_escape(key) } else { one_line(key) }.into_bytes()
}
