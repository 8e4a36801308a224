//! Fuzzes the JSON gateway's request decoding and response encoding.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use quoin_api::SERVICES;
use quoin_gocompat::{JsonEnd, JsonScanner};
use quoin_json_gateway::{GatewayMethod, InvalidJsonRequest, RequestReader, ResponseWriter};

/// JSON nesting limit, greater than the depth of any response.
const DEPTH_MAX: usize = 1000;
/// Length of the gRPC message prefix.
const PREFIX_BYTES: usize = 5;

/// Every gateway method, with its request type.
static CALLS: LazyLock<Vec<(&GatewayMethod, MessageDescriptor)>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(SERVICES).expect("the generated descriptors are valid");
    let request_of = |method: &GatewayMethod| {
        let (service, name) = method.grpc_path()[1..].split_once('/')?;
        let found = pool.get_service_by_name(service)?.methods().find(|it| it.name() == name);
        Some(found?.input())
    };
    GatewayMethod::all()
        .map(|(_, method)| (method, request_of(method).expect("the method has a descriptor")))
        .collect()
});

/// Feeds the input in fragments to the gateway, both as a JSON request and as a gRPC response.
/// Accepted requests must decode as protobuf, and written responses must be valid JSON.
///
/// The first byte selects the method and the second the fragment size.
pub fn gateway(data: &[u8]) {
    let [path, piece, text @ ..] = data else { return };
    let (method, request_type) = &CALLS[usize::from(*path) % CALLS.len()];
    let decodes = |message: &[u8]| DynamicMessage::decode(request_type.clone(), message).is_ok();
    let piece = usize::from(*piece) + 1;

    let mut reader = RequestReader::new(method);
    let is_message = |request: Vec<u8>| assert!(decodes(&request[PREFIX_BYTES..]), "{request:?}");
    let read = text.chunks(piece).try_for_each(|part| {
        reader.push(part);
        while let Some(request) = reader.next_request()? {
            is_message(request);
        }
        Ok::<_, InvalidJsonRequest>(())
    });
    if read.is_ok()
        && let Ok(Some(request)) = reader.last_request()
    {
        is_message(request);
    }

    let (mut writer, mut json) = (ResponseWriter::new(method), Vec::new());
    let written = text.chunks(piece).try_for_each(|part| writer.write(part, &mut json));
    if written.is_ok() && writer.is_complete() {
        let mut rest = &json[..];
        while !rest.is_empty() {
            let mut scanner = JsonScanner::new(DEPTH_MAX);
            match scanner.scan(rest).expect("the response is valid JSON") {
                Some(length) => rest = &rest[length..],
                None => {
                    assert_eq!(scanner.end(), JsonEnd::Empty);
                    break;
                }
            }
        }
    }
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let number =
        |path: &str| GatewayMethod::all().position(|(it, _)| it == path).expect("a path") as u8;
    let requests = [
        (
            "/v3/kv/range",
            r#"{"key":"YQ==","rangeEnd":"_-","limit":"10e-1","sort_order":"DESCEND","x":[{}]}"#,
        ),
        ("/v3/kv/put", r#"{"key":"YQ==","value":"\u0059Q\n","lease":-7,"prev_kv":true}"#),
        (
            "/v3/kv/txn",
            r#"{"compare":[{"key":"YQ==","target":1,"version":"0"}],
                "success":[{"request_txn":{"failure":[{"requestPut":{"key":"YQ=="}}]}}]}"#,
        ),
        (
            "/v3/kv/txn",
            r#"{"success":[{"request_range":null},{"request_range":{"key":"YQ==","limit":5}}]}"#,
        ),
        (
            "/v3/watch",
            r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1]}} {"cancelRequest":{}}"#,
        ),
        ("/v3/watch", "\"\\ud83d\\ude00\\ud800\""),
    ];
    let requests = requests.map(|(path, text)| [&[number(path), 6], text.as_bytes()].concat());
    // A range response with a header, one key-value pair and a count.
    let message = b"\x0a\x04\x08\x05\x18\x07\x12\x0a\x0a\x01a\x10\x04\x18\x04\x2a\x01b\x20\x01";
    let response =
        [&[number("/v3/kv/range"), 2, 0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    // Seed all field names, which a fuzzer would take long to guess.
    let named = CALLS.iter().zip(0..).map(|((_, request_type), path)| {
        let fields: Vec<String> =
            request_type.fields().map(|field| format!("{:?}:null", field.name())).collect();
        [&[path, 6], format!("{{{}}}", fields.join(",")).as_bytes()].concat()
    });
    requests.into_iter().chain([response]).chain(named).collect()
}
