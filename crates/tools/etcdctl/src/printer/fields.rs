//! Helpers for the `fields` format, which prints one `"Name" : value` line per field.

use std::fmt::Display;

use quoin_api::etcdserverpb::ResponseHeader;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_gocompat::{format_id, quote};

use super::{CtlWriter, Style};

pub(super) fn field(
    output: CtlWriter<'_>,
    name: impl Display,
    value: impl Display,
) -> Result<(), Exit> {
    Ok(writeln!(output, "\"{name}\" : {value}")?)
}

/// Formats a member or cluster ID. With `--hex`, it is not padded.
pub(super) fn id(style: Style, id: u64) -> String {
    if style.hex { format!("{id:x}") } else { id.to_string() }
}

/// Formats a lease ID. With `--hex`, it is padded to 16 digits.
pub(super) fn lease_id(style: Style, id: i64) -> String {
    if style.hex { format_id(id) } else { id.to_string() }
}

pub(super) fn header(
    output: CtlWriter<'_>,
    style: Style,
    header: Option<&ResponseHeader>,
) -> Result<(), Exit> {
    let header = header.copied().unwrap_or_default();
    field(output, "ClusterID", id(style, header.cluster_id))?;
    field(output, "MemberID", id(style, header.member_id))?;
    // Responses that are not about keys omit the revision.
    if header.revision > 0 {
        field(output, "Revision", header.revision)?;
    }
    field(output, "RaftTerm", header.raft_term)
}

/// Writes the fields of a key-value pair, with `prefix` before each field name.
pub(super) fn pair(
    output: CtlWriter<'_>,
    style: Style,
    prefix: &str,
    pair: &KeyValue,
) -> Result<(), Exit> {
    field(output, format_args!("{prefix}Key"), quote(&pair.key))?;
    field(output, format_args!("{prefix}CreateRevision"), pair.create_revision)?;
    field(output, format_args!("{prefix}ModRevision"), pair.mod_revision)?;
    field(output, format_args!("{prefix}Version"), pair.version)?;
    field(output, format_args!("{prefix}Value"), quote(&pair.value))?;
    field(output, format_args!("{prefix}Lease"), lease_id(style, pair.lease))
}
