//! Fuzzes the parsing of v2 HTTP requests.

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::Request;
use quoin_api_v2::read_request;
use quoin_store::V2Store;

use crate::input::{Input, with_length};

const METHODS: &[&str] = &["GET", "PUT", "POST", "DELETE", "HEAD", "PATCH"];
const NOW_NS: i64 = 1_700_000_000_000_000_000;
/// Maximum number of requests per input, all applied to one store.
const REQUESTS_MAX: usize = 64;

/// Parses the input as v2 HTTP requests, including their forms, paths and JSON. Each resulting
/// proposal must round-trip through its log encoding and apply without panicking.
///
/// Each request is a method byte followed by a length-prefixed target, content type and body.
pub fn v2_request(data: &[u8]) {
    let mut input = Input::new(data);
    let mut store = V2Store::new();
    for _ in 0..REQUESTS_MAX {
        if input.is_empty() {
            break;
        }
        let method = METHODS[usize::from(input.u8()) % METHODS.len()];
        let target = String::from_utf8_lossy(input.bytes()).into_owned();
        let content_type = String::from_utf8_lossy(input.bytes()).into_owned();
        let body = input.bytes();
        let method = method.parse().expect("the method is valid");
        let Some(request) = read_request(&method, &target, &content_type, body, NOW_NS) else {
            continue;
        };
        let logged = Bytes::from(request.encode_to_vec());
        assert_eq!(Request::decode(logged).as_ref(), Ok(&request));
        drop(store.apply(&request));
        drop(store.take_notices());
    }
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let form = "application/x-www-form-urlencoded";
    let requests: [(u8, &str, &str, &str); 8] = [
        (1, "/v2/keys/a%2Fb", form, "value=%3Cx%3E&ttl=5"),
        (1, "/v2/keys/a?prevExist=true&refresh=true", form, "ttl=10"),
        (1, "/v2/keys/dir?dir=true", "", ""),
        (2, "/v2/keys/dir", form, "value=in+order"),
        (3, "/v2/keys/dir?recursive=true&prevIndex=3", "", ""),
        (0, "/v2/keys/?recursive=true&sorted=true&wait=true&waitIndex=7&stream=1", "", ""),
        (1, "/v2/keys/a?prevValue=x&prevIndex=4&noValueOnSuccess=1", form, "value=y"),
        (1, "/v2/auth/users/u", "application/json", r#"{"user":"u","password":"p","roles":["r"]}"#),
    ];
    let bytes = requests.map(|(method, target, kind, body)| {
        let parts = [target, kind, body].map(|part| with_length(part.as_bytes()));
        [&[method], &parts.concat()[..]].concat()
    });
    bytes.iter().cloned().chain([bytes.concat()]).collect()
}
