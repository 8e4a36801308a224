//! Unit tests of the HTTP/1 codec. The black-box tests compare responses with those of a real etcd.

use super::*;

fn parse(head: &str) -> Result<RequestHead, HeadError> {
    let length = head_length(head.as_bytes(), 0).expect("the head is complete");
    RequestHead::parse(&Bytes::copy_from_slice(&head.as_bytes()[..length]))
}

#[track_caller]
fn assert_rejected(head: &str, refusal: HeadError) {
    assert_eq!(parse(head).map(|head| head.target), Err(refusal), "{head:?}");
}

#[test]
fn request_head_is_parsed() {
    let head = parse(
        "PUT /v2/keys/a?b=c HTTP/1.1\r\nHost: h:1\r\nX-Long: one\r\n  two\r\nContent-Length: 7\r\n\
         Expect: 100-Continue\r\nAccept:*/*\r\n\r\nvalue=x",
    );
    let head = head.expect("the head is valid");
    assert_eq!((head.method, head.version), (Method::PUT, Version::HTTP_11));
    assert_eq!(head.target, "/v2/keys/a?b=c");
    assert_eq!(head.headers["x-long"], "one two");
    assert_eq!(head.headers["accept"], "*/*");
    assert_eq!(head.body, BodyDecoder::fixed_length(7));
    assert_eq!((head.keeps_alive, head.expectation), (true, Expectation::Continue));
}

#[test]
fn keep_alive_depends_on_version_and_connection_header() {
    let keeps = |head: &str| parse(head).expect("the head is valid").keeps_alive;
    assert!(keeps("GET / HTTP/1.1\r\nHost: h\r\n\r\n"));
    assert!(keeps("GET / HTTP/1.7\nHost: h\n\n"));
    assert!(!keeps("GET / HTTP/1.1\r\nHost: h\r\nConnection: x, Close\r\n\r\n"));
    assert!(!keeps("GET / HTTP/1.0\r\n\r\n"));
    assert!(keeps("GET / HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n"));
}

/// If a proxy and a server disagree on a body's length, an attacker can smuggle requests.
#[test]
fn body_length_is_unambiguous() {
    let body = |fields: &str| {
        parse(&format!("PUT / HTTP/1.1\r\nHost: h\r\n{fields}\r\n")).map(|it| it.body)
    };
    assert_eq!(body(""), Ok(BodyDecoder::fixed_length(0)));
    assert_eq!(
        body("Content-Length: 2\r\nContent-Length: 2\r\n"),
        Ok(BodyDecoder::fixed_length(2))
    );
    assert_eq!(body("Content-Length: 2\r\nContent-Length: 3\r\n"), Err(MALFORMED));
    let both = "Content-Length: 2\r\nTransfer-Encoding: Chunked\r\n";
    assert_eq!(body(both), Ok(BodyDecoder::chunked()));
    for wrong in ["-1", "+1", "", "x", "1 1", "9223372036854775808"] {
        assert_eq!(body(&format!("Content-Length: {wrong}\r\n")), Err(MALFORMED), "{wrong}");
    }
    assert_eq!(body("Transfer-Encoding: gzip\r\n"), Err(HeadError::UnknownEncoding));
    let twice = "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n";
    assert_eq!(body(twice), Err(HeadError::UnknownEncoding));
}

#[test]
fn malformed_head_errors_match_go() {
    for line in
        ["GET /", "GET  / HTTP/1.1", "GET / x HTTP/1.1", "GET / HTTP/2.0", "GET / HTTP/1.10"]
    {
        assert_rejected(&format!("{line}\r\nHost: h\r\n\r\n"), HeadError::NotHttp1);
    }
    assert_rejected("\r\n\r\n", HeadError::NotHttp1);
    assert_rejected("G@T / HTTP/1.1\r\nHost: h\r\n\r\n", MALFORMED);
    assert_rejected("GET /%2x HTTP/1.1\r\nHost: h\r\n\r\n", MALFORMED);
    assert_rejected("GET version HTTP/1.1\r\nHost: h\r\n\r\n", MALFORMED);
    assert_rejected("GET / HTTP/1.1\r\n Host: h\r\n\r\n", MALFORMED);
    assert_rejected("GET / HTTP/1.1\r\nHost\r\n\r\n", MALFORMED);
    assert_rejected("GET / HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n", MALFORMED);
    assert_rejected("GET / HTTP/1.1\r\n\r\n", HeadError::Malformed("missing required Host header"));
    assert_rejected(
        "GET / HTTP/1.1\r\nHost: h/\r\n\r\n",
        HeadError::Malformed("malformed Host header"),
    );
    let name = HeadError::Malformed("invalid header name");
    assert_rejected("GET / HTTP/1.1\r\nHost: h\r\nA : b\r\n\r\n", name);
    let value = HeadError::Malformed("invalid header value");
    assert_rejected("GET / HTTP/1.1\r\nHost: h\r\nA: \x01\r\n\r\n", value);
    let text = String::from_utf8(value.response()).expect("the response is UTF-8");
    assert!(text.starts_with("HTTP/1.1 400 Bad Request: invalid header value\r\n"), "{text}");
}

#[test]
fn head_length_is_found_across_any_split() {
    for (head, length) in [("a\r\n\r\nb", 5), ("a\n\nb", 3), ("a\n\r\nb", 4), ("a\r\nb\n\n", 6)] {
        for cut in 0..length {
            assert_eq!(head_length(&head.as_bytes()[..cut], 0), None, "{head:?} {cut}");
            assert_eq!(head_length(head.as_bytes(), cut), Some(length), "{head:?} {cut}");
        }
    }
}

/// Decodes a chunked body fed in pieces of `piece` bytes. Returns the body and the leftover input.
fn decode(input: &[u8], piece: usize) -> Result<(Vec<u8>, Vec<u8>), BodyError> {
    let (mut decoder, mut body, mut kept) = (BodyDecoder::chunked(), Vec::new(), Vec::new());
    for bytes in input.chunks(piece) {
        kept.extend_from_slice(bytes);
        let used = decoder.decode(&kept, &mut body)?;
        kept.drain(..used);
    }
    assert!(decoder.is_end(), "{decoder:?}");
    Ok((body, kept))
}

#[test]
fn chunked_body_decodes_across_any_split() {
    let input = b"3;a=b\r\nabc\r\nA \r\n0123456789\r\n0\r\nT: x\r\n\r\nGET";
    for piece in 1..=input.len() {
        let (body, rest) = decode(input, piece).expect("the chunks are well formed");
        assert_eq!((&body[..], &rest[..]), (&b"abc0123456789"[..], &b"GET"[..]), "{piece}");
    }
}

#[test]
fn malformed_chunk_errors_match_go() {
    let long = [b"1;".to_vec(), vec![b'x'; 5000]].concat();
    for (input, reason) in [
        (&b"zz\r\n"[..], "invalid byte in chunk length"),
        (b"\r\n", "empty hex number for chunk length"),
        (b"11112222333344445\r\n", "http chunk length too large"),
        (b"1\r\nab", "malformed chunked encoding"),
        (&long, "header line too long"),
    ] {
        let error = decode(input, input.len()).expect_err("the chunks are malformed");
        assert_eq!(error.0, reason);
    }
    let endless = [b"0\r\n".to_vec(), b"a: b\r\n".repeat(20_000)].concat();
    assert!(decode(&endless, 100).is_err());
}

#[test]
fn response_head_has_framing_and_connection_headers() {
    let headers = HeaderMap::from_iter([
        (HeaderName::from_static("x-etcd-index"), HeaderValue::from(7)),
        (CONNECTION, HeaderValue::from_static("close")),
    ]);
    let check = |version, body, keeps_alive, expected: &str| {
        let status = http::StatusCode::CREATED;
        let date = "Tue, 14 Nov 2023 22:13:20 GMT";
        let head = ResponseHead { version, status, headers: &headers, date, body, keeps_alive };
        let mut out = Vec::new();
        head.write(&mut out);
        let begin = format!("201 Created\r\nX-Etcd-Index: 7\r\nDate: {date}\r\n");
        assert_eq!(String::from_utf8_lossy(&out)[9..], format!("{begin}{expected}\r\n"));
    };
    check(Version::HTTP_11, BodyFraming::FixedLength(12), true, "Content-Length: 12\r\n");
    check(
        Version::HTTP_11,
        BodyFraming::Chunked,
        false,
        "Transfer-Encoding: chunked\r\nConnection: close\r\n",
    );
    check(
        Version::HTTP_10,
        BodyFraming::FixedLength(0),
        true,
        "Content-Length: 0\r\nConnection: keep-alive\r\n",
    );
    check(Version::HTTP_10, BodyFraming::UntilClose, false, "");
    check(Version::HTTP_11, BodyFraming::None, true, "");
}
