//! How responses are shown.
//!
//! Each response that a command shows implements [`Print`], which has one method for each form of
//! the output. None has a default, so a new response does not compile before it says what it is in
//! every form, or that etcdctl refuses the form.
//!
//! Every byte is that of etcdctl 3.7.1; the tests hold the forms against outputs of it.
//!
//! Not here: which response is shown when, and where output goes.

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

/// The forms of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Lines for people and shell scripts.
    Simple,
    /// One line for each field.
    Fields,
    /// The response as JSON.
    Json,
    /// The response as it came over the wire.
    Protobuf,
    /// A table with lines drawn around the cells.
    Table,
}

impl Format {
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

/// What the user can ask for within a form.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Style {
    /// Write bytes and IDs as hexadecimal digits, where the form knows how.
    pub(crate) hex: bool,
    /// Leave keys out.
    pub(crate) value_only: bool,
}

/// Writes responses in the form that the user wants.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    pub(crate) style: Style,
}

type Output<'a> = &'a mut dyn Write;

/// A response that can be shown.
pub(crate) trait Print {
    /// Writes [`Format::Simple`].
    fn simple(&self, output: Output<'_>, style: Style) -> Result<(), Exit>;

    /// Writes [`Format::Fields`].
    fn fields(&self, output: Output<'_>, style: Style) -> Result<(), Exit>;

    /// Returns [`Format::Json`] without the end of the line.
    fn json(&self, style: Style) -> String;

    /// Returns [`Format::Protobuf`]; none if etcdctl refuses it.
    fn protobuf(&self) -> Option<Vec<u8>>;

    /// Returns [`Format::Table`]; none if etcdctl refuses it.
    fn table(&self) -> Option<Table>;
}

/// A table before it is drawn.
pub(crate) struct Table {
    columns: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl Printer {
    pub(crate) fn print(&self, output: Output<'_>, response: &impl Print) -> Result<(), Exit> {
        match self.format {
            Format::Simple => response.simple(output, self.style),
            Format::Fields => response.fields(output, self.style),
            Format::Json => Ok(writeln!(output, "{}", response.json(self.style))?),
            Format::Protobuf => {
                let message = response.protobuf().ok_or_else(|| unsupported("protobuf"))?;
                Ok(output.write_all(&message)?)
            }
            Format::Table => {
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
