//! Fuzzes the small text decoders: HTTP/1, YAML and JSON, Go syntax, and limit rules.

use bytes::Bytes;
use quoin_gocompat::{Base, GoDuration, Url, parse_int, parse_size, quote, split_quoted};
use quoin_http_codec::http1::{RequestHead, head_length};
use quoin_limits::Rule;
use quoin_yaml::YamlNode;

/// Feeds the input to the text decoder selected by its first byte.
pub fn text(data: &[u8]) {
    let [decoder, text @ ..] = data else { return };
    match decoder % 4 {
        0 => http1(text),
        1 => document(text),
        2 => notation(text),
        _ => rule(text),
    }
}

/// Checks that HTTP/1 request framing does not depend on fragmentation.
fn http1(bytes: &[u8]) {
    let length = head_length(bytes, 0);
    assert_eq!(length, (0..bytes.len()).find_map(|seen| head_length(&bytes[..=seen], seen)));
    let Some((head, rest)) = length.map(|length| bytes.split_at(length)) else { return };
    let head = Bytes::copy_from_slice(head);
    let read = |piece: usize| {
        let mut decoder = RequestHead::parse(&head).ok()?.body;
        let (mut body, mut used, mut arrived) = (Vec::new(), 0, 0);
        for chunk in rest.chunks(piece) {
            arrived += chunk.len();
            used += decoder.decode(&rest[used..arrived], &mut body).ok()?;
        }
        Some((body, used, decoder.is_end()))
    };
    assert_eq!(read(usize::MAX), read(3));
}

/// Checks that JSON documents round-trip, and that strings round-trip through the YAML that
/// `etcdctl edit` shows.
fn document(bytes: &[u8]) {
    if let Ok(file) = quoin_yaml::read(bytes) {
        file.root.to_yaml();
    }
    if let Ok(node) = YamlNode::from_json(bytes) {
        assert_eq!(YamlNode::from_json(node.to_json().as_bytes()), Ok(node));
    }
    if let Ok(text) = str::from_utf8(bytes) {
        let node = YamlNode::Map([("name".to_owned(), YamlNode::Text(text.to_owned()))].into());
        assert_eq!(quoin_yaml::read(node.to_yaml().as_bytes()).map(|file| file.root), Ok(node));
    }
}

/// Checks that Go quoted strings and durations round-trip, and that other Go parsers do not panic.
fn notation(bytes: &[u8]) {
    split_quoted(bytes);
    let unquoted = split_quoted(quote(bytes).as_bytes()).map(|quoted| quoted.value);
    assert_eq!(unquoted.as_deref(), Some(bytes));
    let Ok(text) = str::from_utf8(bytes) else { return };
    if let Ok(duration) = GoDuration::parse(text) {
        assert_eq!(GoDuration::parse(&duration.to_string()), Ok(duration));
    }
    for url in Url::parse_list(text).unwrap_or_default() {
        url.check_bindable().and(url.check_reachable()).ok();
        url.address();
    }
    parse_int::<i64>(text, Base::Prefixed).ok();
    parse_size(text);
}

/// Parses a limit rule from a key and a value separated by a space.
fn rule(bytes: &[u8]) {
    let Some(blank) = bytes.iter().position(|byte| *byte == b' ') else { return };
    let Ok(rule) = Rule::parse(&bytes[..blank], &bytes[blank..]) else { return };
    assert_eq!(rule.subject.key(), bytes[..blank]);
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        (0, "PUT /v2/keys/a?ttl=5 HTTP/1.1\r\nHost: h\r\nContent-Length: 7\r\n\r\nvalue=1GET"),
        (
            0,
            "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n1;x\r\na\r\n0\r\n\r\n",
        ),
        (1, "name: &n s1\nlist: [1, 0x2, 1e3, yes, ~, *n]\nmap:\n  <<: {a: 'b'}\n  c: |\n    d\n"),
        (1, r#"{"a":[1.50,-2e3,null,true],"b":"\u00e9\n"}"#),
        (2, "-1h2m3.5s"),
        (2, "https://[::1]:2379,unix:///run/etcd.sock"),
        (2, r#""a\x00\u00e9\101""#),
        (2, "0x7f_ff"),
        (2, "2 GiB"),
        (3, r#"__quoin/limits/user/alice {"bytes":100,"rate":5}"#),
    ];
    seeds.map(|(decoder, text)| [&[decoder], text.as_bytes()].concat()).into()
}
