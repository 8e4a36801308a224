//! Converts single messages between the gateway's JSON and protobuf.

use bytes::Bytes;
use quoin_json_gateway::{GatewayMethod, PREFIX_BYTES, RequestReader, ResponseWriter};
use tonic::Status;

pub(super) fn from_json(method: &'static GatewayMethod, json: &[u8]) -> Result<Bytes, Status> {
    let mut reader = RequestReader::new(method);
    reader.push(json);
    match reader.next_request() {
        Ok(Some(message)) => Ok(Bytes::from(message).slice(PREFIX_BYTES..)),
        Ok(None) => Err(Status::invalid_argument("the request is not a complete JSON object")),
        Err(error) => Err(Status::invalid_argument(error.to_string())),
    }
}

pub(super) fn to_json(method: &GatewayMethod, message: &[u8]) -> Result<Bytes, Status> {
    let length = u32::try_from(message.len()).expect("a gRPC message length fits in 32 bits");
    let (mut writer, mut json) = (ResponseWriter::new(method), Vec::new());
    for part in [&[0], length.to_be_bytes().as_slice(), message] {
        writer.write(part, &mut json).map_err(|error| Status::internal(error.to_string()))?;
    }
    Ok(json.into())
}
