//! Formats key-value responses: range, put, delete, transaction and watch.

use prost::Message;
use quoin_api::etcdserverpb as pb;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::mvccpb::Event;
use quoin_api::mvccpb::event::EventType;
use quoin_cli::exit::Exit;
use quoin_gocompat::json_string;

use super::fields::{self, field};
use super::json::{self, JsonObjectBuilder};
use super::{CtlWriter, Print, Style, Table, simple};

impl Print for pb::RangeResponse {
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        self.kvs.iter().try_for_each(|pair| simple::pair(output, style, pair))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        self.kvs.iter().try_for_each(|pair| fields::pair(output, style, "", pair))?;
        field(output, "More", self.more)?;
        field(output, "Count", self.count)
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .pairs("kvs", &self.kvs)
            .bool("more", self.more)
            .number("count", self.count)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::PutResponse {
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        output.write_all(b"OK\n")?;
        self.prev_kv.iter().try_for_each(|pair| simple::pair(output, style, pair))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        self.prev_kv.iter().try_for_each(|pair| fields::pair(output, style, "Prev", pair))
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .with_some("prev_kv", self.prev_kv.as_ref().map(json::pair))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::DeleteRangeResponse {
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        writeln!(output, "{}", self.deleted)?;
        self.prev_kvs.iter().try_for_each(|pair| simple::pair(output, style, pair))
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        field(output, "Deleted", self.deleted)?;
        self.prev_kvs.iter().try_for_each(|pair| fields::pair(output, style, "Prev", pair))
    }

    fn json(&self, _: Style) -> String {
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .number("deleted", self.deleted)
            .pairs("prev_kvs", &self.prev_kvs)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::TxnResponse {
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        output.write_all(if self.succeeded { b"SUCCESS\n" } else { b"FAILURE\n" })?;
        for op in &self.responses {
            output.write_all(b"\n")?;
            match &op.response {
                Some(Response::ResponseRange(response)) => response.simple(output, style)?,
                Some(Response::ResponsePut(response)) => response.simple(output, style)?,
                Some(Response::ResponseDeleteRange(response)) => response.simple(output, style)?,
                // The `txn` syntax cannot nest transactions, so etcdctl has no output for this.
                Some(Response::ResponseTxn(_)) | None => writeln!(output, "unexpected response")?,
            }
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        field(output, "Succeeded", self.succeeded)?;
        for op in &self.responses {
            match &op.response {
                Some(Response::ResponseRange(response)) => response.fields(output, style)?,
                Some(Response::ResponsePut(response)) => response.fields(output, style)?,
                Some(Response::ResponseDeleteRange(response)) => response.fields(output, style)?,
                Some(Response::ResponseTxn(_)) | None => field(output, "Unknown", "\"<nil>\"")?,
            }
        }
        Ok(())
    }

    fn json(&self, style: Style) -> String {
        let response = |op: &pb::ResponseOp| {
            let inner = JsonObjectBuilder::new();
            let inner = match &op.response {
                Some(Response::ResponseRange(r)) => inner.with("response_range", &r.json(style)),
                Some(Response::ResponsePut(r)) => inner.with("response_put", &r.json(style)),
                Some(Response::ResponseDeleteRange(r)) => {
                    inner.with("response_delete_range", &r.json(style))
                }
                Some(Response::ResponseTxn(r)) => inner.with("response_txn", &r.json(style)),
                None => inner,
            };
            // Go wraps a protobuf `oneof` in a separate struct field.
            JsonObjectBuilder::new().with("Response", &inner.end()).end()
        };
        JsonObjectBuilder::new()
            .header(self.header.as_ref())
            .bool("succeeded", self.succeeded)
            .list("responses", self.responses.iter().map(response).collect())
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

impl Print for pb::WatchResponse {
    fn simple(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        for event in &self.events {
            writeln!(output, "{}", event_name(event))?;
            event.prev_kv.iter().try_for_each(|pair| simple::pair(output, style, pair))?;
            // A delete event has an empty value, which prints as an empty line.
            simple::pair(output, style, &event.kv.clone().unwrap_or_default())?;
        }
        Ok(())
    }

    fn fields(&self, output: CtlWriter<'_>, style: Style) -> Result<(), Exit> {
        fields::header(output, style, self.header.as_ref())?;
        for event in &self.events {
            field(output, "Type", event_name(event))?;
            event.prev_kv.iter().try_for_each(|pair| fields::pair(output, style, "Prev", pair))?;
            fields::pair(output, style, "", &event.kv.clone().unwrap_or_default())?;
        }
        Ok(())
    }

    /// etcdctl encodes its client's struct instead of the protobuf message, so the fields have
    /// their Go names and none is omitted.
    fn json(&self, _: Style) -> String {
        let event = |event: &Event| {
            JsonObjectBuilder::new()
                .number("type", event.r#type)
                .with_some("kv", event.kv.as_ref().map(json::pair))
                .with_some("prev_kv", event.prev_kv.as_ref().map(json::pair))
                .end()
        };
        let header = JsonObjectBuilder::with_header_fields(self.header.as_ref()).end();
        JsonObjectBuilder::new()
            .with("Header", &header)
            .with("Events", &json::array_or_null(self.events.iter().map(event).collect()))
            .with("CompactRevision", &self.compact_revision.to_string())
            .with("Canceled", &self.canceled.to_string())
            .with("Created", &self.created.to_string())
            .with("CancelReason", &json_string(self.cancel_reason.as_bytes()))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        // etcdctl rebuilds the message from its client's struct, dropping these two fields.
        let shown = Self { watch_id: 0, cancel_reason: String::new(), ..self.clone() };
        Some(shown.encode_to_vec())
    }

    fn table(&self) -> Option<Table> {
        None
    }
}

/// Returns the name of an event type, or its number if the type is unknown.
pub(crate) fn event_name(event: &Event) -> String {
    match EventType::try_from(event.r#type) {
        Ok(EventType::Put) => "PUT".to_owned(),
        Ok(EventType::Delete) => "DELETE".to_owned(),
        Err(_) => event.r#type.to_string(),
    }
}
