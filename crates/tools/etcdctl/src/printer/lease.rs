//! Formats lease responses.
//!
//! In the protobuf format, etcdctl prints only the header: its client's lease structs embed the
//! header, and the printer encodes that as the message.

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_cli::exit::Exit;
use quoin_gocompat::{format_id, json_string};

use super::fields::{self, field, lease_id};
use super::json::{self, JsonObjectBuilder};
use super::{CtlWriter, Print, Style, Table};

/// The response to a grant or a renewal, after which the lease has its full TTL.
#[derive(Debug)]
pub(crate) enum LiveLease {
    Granted(pb::LeaseGrantResponse),
    Renewed(pb::LeaseKeepAliveResponse),
}

/// The result of a revoke. It holds the lease ID because the response does not.
#[derive(Debug)]
pub(crate) struct Revoked {
    pub(crate) id: i64,
    pub(crate) response: pb::LeaseRevokeResponse,
}

/// The remaining TTL of a lease.
#[derive(Debug)]
pub(crate) struct TimeToLive {
    pub(crate) response: pb::LeaseTimeToLiveResponse,
    /// Whether the user requested the attached keys. The list may still be empty.
    pub(crate) with_keys: bool,
}

impl LiveLease {
    /// Returns the fields that both responses share: the header, the ID and the TTL.
    fn parts(&self) -> (Option<&pb::ResponseHeader>, i64, i64) {
        match self {
            Self::Granted(response) => (response.header.as_ref(), response.id, response.ttl),
            Self::Renewed(response) => (response.header.as_ref(), response.id, response.ttl),
        }
    }
}

impl Print for LiveLease {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let (_, id, ttl) = self.parts();
        let event = match self {
            Self::Granted(_) => format!("granted with TTL({ttl}s)"),
            Self::Renewed(_) => format!("keepalived with TTL({ttl})"),
        };
        Ok(writeln!(output, "lease {} {event}", format_id(id))?)
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        let (header, id, ttl) = self.parts();
        lease_fields(output, style, header, id, ttl)
    }

    fn json(&self, _: Style) -> String {
        let (header, id, ttl) = self.parts();
        let lease = JsonObjectBuilder::with_header_fields(header)
            .with("ID", &id.to_string())
            .with("TTL", &ttl.to_string());
        match self {
            Self::Granted(response) => {
                lease.with("Error", &json_string(response.error.as_bytes())).end()
            }
            Self::Renewed(_) => lease.end(),
        }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_header_only(self.parts().0))
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for Revoked {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        Ok(writeln!(output, "lease {} revoked", format_id(self.id))?)
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.response.header.as_ref())
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new().header(self.response.header.as_ref()).end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for TimeToLive {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        let r = &self.response;
        let id = format_id(r.id);
        // The server reports an unknown lease with a normal response, not an error.
        if (r.granted_ttl, r.ttl) == (0, -1) {
            return Ok(writeln!(output, "lease {id} already expired")?);
        }
        let (granted, remaining) = (r.granted_ttl, r.ttl);
        write!(output, "lease {id} granted with TTL({granted}s), remaining({remaining}s)")?;
        if self.with_keys {
            let keys = r.keys.join(&b' ');
            output.write_all(&[b", attached keys([", keys.as_slice(), b"])"].concat())?;
        }
        Ok(writeln!(output)?)
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        let r = &self.response;
        lease_fields(output, style, r.header.as_ref(), r.id, r.ttl)?;
        field(output, "GrantedTTL", r.granted_ttl)?;
        r.keys.iter().try_for_each(|key| field(output, "Key", quoin_gocompat::quote(key)))
    }

    fn json(&self, _: Style) -> String {
        let r = &self.response;
        let keys = r.keys.iter().map(|key| json::base64(key)).collect();
        JsonObjectBuilder::with_header_fields(r.header.as_ref())
            .with("id", &r.id.to_string())
            .with("ttl", &r.ttl.to_string())
            .with("granted-ttl", &r.granted_ttl.to_string())
            .with("keys", &json::array_or_null(keys))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_header_only(self.response.header.as_ref()))
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::LeaseLeasesResponse {
    fn simple(&self, output: CtlWriter<'_>, _: Style) -> Result<(), Exit> {
        writeln!(output, "found {} leases", self.leases.len())?;
        for lease in &self.leases {
            writeln!(output, "{}", format_id(lease.id))?;
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        self.leases.iter().try_for_each(|lease| field(output, "ID", lease_id(style, lease.id)))
    }

    fn json(&self, _: Style) -> String {
        let lease = |lease: &pb::LeaseStatus| {
            JsonObjectBuilder::new().with("id", &lease.id.to_string()).end()
        };
        let leases: Vec<String> = self.leases.iter().map(lease).collect();
        JsonObjectBuilder::with_header_fields(self.header.as_ref())
            .with("leases", &json::array(&leases))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(encode_header_only(self.header.as_ref()))
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

fn lease_fields(
    output: CtlWriter<'_>,
    style: Style,
    header: Option<&pb::ResponseHeader>,
    id: i64,
    ttl: i64,
) -> Result<(), Exit> {
    fields::header(output, style, header)?;
    field(output, "ID", lease_id(style, id))?;
    field(output, "TTL", ttl)
}

fn encode_header_only(header: Option<&pb::ResponseHeader>) -> Vec<u8> {
    header.copied().unwrap_or_default().encode_to_vec()
}
