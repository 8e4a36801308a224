//! Formats responses for output.
//!
//! Each printable response implements [`Print`], which has one method per output format. The
//! methods have no defaults, so a new response type must implement or explicitly reject every
//! format.
//!
//! The output matches etcdctl 3.7.1 byte for byte, and the tests compare it with captured output.

pub(crate) mod auth;
pub(crate) mod cluster;
pub(crate) mod endpoint;
mod fields;
pub(crate) mod json;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod member;
pub(crate) mod rows;
mod simple;

#[cfg(test)]
mod tests;

use std::io::Write;

use quoin_cli::exit::Exit;
use quoin_cli::table;

/// The output format selected by `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CtlFormat {
    /// Plain lines, for humans and shell scripts.
    Simple,
    /// One line per field.
    Fields,
    /// The response as JSON.
    Json,
    /// The protobuf encoding of the response.
    Protobuf,
    /// A table with borders.
    Table,
}

impl CtlFormat {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "simple" => Self::Simple,
            "fields" => Self::Fields,
            "json" => Self::Json,
            "protobuf" => Self::Protobuf,
            "table" => Self::Table,
            _ => return None,
        })
    }
}

/// Options that modify an output format.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Style {
    /// Whether to print byte strings and IDs in hexadecimal, in formats that support it.
    pub(crate) hex: bool,
    /// Whether to print values without their keys.
    pub(crate) value_only: bool,
}

/// Writes responses in the selected format and style.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: CtlFormat,
    pub(crate) style: Style,
}

type CtlWriter<'a> = &'a mut dyn Write;

/// A response that can be printed in each output format.
pub(crate) trait Print {
    /// Writes [`CtlFormat::Simple`].
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit>;

    /// Writes [`CtlFormat::Fields`].
    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit>;

    /// Returns [`CtlFormat::Json`], without a trailing newline.
    fn json(&self, style: Style) -> String;

    /// Returns [`CtlFormat::Protobuf`], or `None` if etcdctl does not support it for this response.
    fn protobuf(&self) -> Option<Vec<u8>>;

    /// Returns [`CtlFormat::Table`], or `None` if etcdctl does not support it for this response.
    fn table(&self) -> Option<Table>;
}

/// The column headings and rows of a table.
pub(crate) struct Table {
    columns: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Printer {
    pub(crate) fn print(&self, output: CtlWriter<'_>, response: &impl Print) -> Result<(), Exit> {
        match self.format {
            CtlFormat::Simple => response.simple(output, self.style),
            CtlFormat::Fields => response.fields(output, self.style),
            CtlFormat::Json => Ok(writeln!(output, "{}", response.json(self.style))?),
            CtlFormat::Protobuf => {
                let message = response.protobuf().ok_or_else(|| unsupported("protobuf"))?;
                Ok(output.write_all(&message)?)
            }
            CtlFormat::Table => {
                let Table { columns, rows } =
                    response.table().ok_or_else(|| unsupported("table"))?;
                Ok(table::draw(output, columns, &rows)?)
            }
        }
    }
}

fn unsupported(format: &str) -> Exit {
    Exit::bad_feature(format!("{format} not supported as output format"))
}
