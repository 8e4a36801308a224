//! Parses and validates HTTP/2 request headers (RFC 9113, section 8).

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, TE};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method};

use crate::hpack::Field;

/// Connection-specific HTTP/1 headers, which HTTP/2 forbids.
const CONNECTION_FIELDS: [&str; 5] =
    ["connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade"];

/// The method, path and headers of an HTTP/2 request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http2Head {
    /// The request method.
    pub method: Method,
    /// The request path, including the query.
    pub path: PathAndQuery,
    /// The request headers. `:authority` is included as `host`, unless the client also sent `host`.
    /// It is not validated, because etcd 3.4 clients send a URL there.
    pub headers: HeaderMap,
    /// The declared body length, if the request has a `content-length` header.
    pub(crate) content_length: Option<u64>,
}

/// The reason why a request is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed(pub(crate) &'static str);

/// The pseudo-headers of a request.
#[derive(Debug, Default)]
struct PseudoHeaders {
    method: Option<Bytes>,
    scheme: Option<Bytes>,
    path: Option<Bytes>,
    authority: Option<Bytes>,
}

impl Http2Head {
    /// Parses and validates the decoded header fields, which must be in wire order.
    pub(crate) fn parse(fields: Vec<Field>) -> Result<Self, Malformed> {
        let mut pseudo = PseudoHeaders::default();
        let mut headers = HeaderMap::with_capacity(fields.len());
        for (name, value) in fields {
            if let Some(name) = name.strip_prefix(b":") {
                if !headers.is_empty() {
                    return Err(Malformed("pseudo-header after a regular header"));
                }
                pseudo.set(name, value)?;
            } else {
                let (name, value) = field(&name, value)?;
                headers.append(name, value);
            }
        }

        let method = pseudo.method.ok_or(Malformed("missing :method"))?;
        let method = Method::from_bytes(&method).map_err(|_| Malformed("invalid :method"))?;
        pseudo.scheme.ok_or(Malformed("missing :scheme"))?;
        let path = crate::target::escape(pseudo.path.ok_or(Malformed("missing :path"))?);
        let path = PathAndQuery::from_maybe_shared(path).map_err(|_| Malformed("invalid :path"))?;

        if let Some(authority) = pseudo.authority
            && !headers.contains_key(HOST)
        {
            let host = HeaderValue::from_maybe_shared(authority);
            headers.insert(HOST, host.map_err(|_| Malformed("invalid :authority"))?);
        }

        let content_length = content_length(&headers)?;
        Ok(Self { method, path, headers, content_length })
    }
}

impl PseudoHeaders {
    fn set(&mut self, name: &[u8], value: Bytes) -> Result<(), Malformed> {
        let slot = match name {
            b"method" => &mut self.method,
            b"scheme" => &mut self.scheme,
            b"path" => &mut self.path,
            b"authority" => &mut self.authority,
            _ => return Err(Malformed("unknown pseudo-header")),
        };
        match slot.replace(value) {
            None => Ok(()),
            Some(_) => Err(Malformed("duplicate pseudo-header")),
        }
    }
}

/// Validates a regular header field.
fn field(name: &[u8], value: Bytes) -> Result<(HeaderName, HeaderValue), Malformed> {
    // This also rejects uppercase names, as the RFC requires.
    let name = HeaderName::from_lowercase(name).map_err(|_| Malformed("invalid header name"))?;
    if CONNECTION_FIELDS.contains(&name.as_str()) {
        return Err(Malformed("connection-specific header"));
    }
    if name == TE && value != "trailers" {
        return Err(Malformed("TE header other than trailers"));
    }
    let value = HeaderValue::from_maybe_shared(value);
    Ok((name, value.map_err(|_| Malformed("invalid header value"))?))
}

fn content_length(headers: &HeaderMap) -> Result<Option<u64>, Malformed> {
    let mut length = None;
    for value in headers.get_all(CONTENT_LENGTH) {
        // `parse` accepts a leading sign, which the RFC does not allow.
        let digits = value.to_str().ok().filter(|text| text.bytes().all(|b| b.is_ascii_digit()));
        let number = digits.and_then(|text| text.parse().ok());
        let number: u64 = number.ok_or(Malformed("invalid content-length"))?;
        if length.is_some_and(|length| length != number) {
            return Err(Malformed("conflicting content-length headers"));
        }
        length = Some(number);
    }
    Ok(length)
}

/// Validates request trailers. Their values are not used.
pub(crate) fn check_trailers(fields: Vec<Field>) -> Result<(), Malformed> {
    for (name, value) in fields {
        if name.starts_with(b":") {
            return Err(Malformed("pseudo-header in trailers"));
        }
        field(&name, value)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: [(&str, &str); 4] = [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Put"),
        (":authority", "http://127.0.0.1:2379"),
    ];

    fn fields(pairs: &[(&'static str, &'static str)]) -> Vec<Field> {
        let bytes = |text: &'static str| Bytes::from_static(text.as_bytes());
        pairs.iter().map(|(name, value)| (bytes(name), bytes(value))).collect()
    }

    fn parse(more: &[(&'static str, &'static str)]) -> Result<Http2Head, Malformed> {
        Http2Head::parse(fields(&[&GOOD[..], more].concat()))
    }

    #[test]
    fn url_as_authority_from_etcd_34_is_accepted() {
        let head = parse(&[("te", "trailers"), ("content-type", "application/grpc")]).unwrap();
        assert_eq!(head.method, Method::POST);
        assert_eq!(head.path.as_str(), "/etcdserverpb.KV/Put");
        assert_eq!(head.headers.get("host").unwrap(), "http://127.0.0.1:2379");
        assert_eq!(head.content_length, None);
        let head = parse(&[("host", "a"), ("content-length", "7")]).unwrap();
        assert_eq!(head.headers.get("host").unwrap(), "a");
        assert_eq!(head.content_length, Some(7));
    }

    #[test]
    fn malformed_requests_are_rejected() {
        let bad: &[&[(&str, &str)]] = &[
            &[(":method", "GET")],
            &[("a", "b"), (":authority", "late")],
            &[(":status", "200")],
            &[("Upper", "case")],
            &[("connection", "close")],
            &[("transfer-encoding", "chunked")],
            &[("te", "gzip")],
            &[("a", "line\nbreak")],
            &[("", "no name")],
            &[("content-length", "-1")],
            &[("content-length", "+1")],
            &[("content-length", "1"), ("content-length", "2")],
            &[("content-length", "18446744073709551616")],
        ];
        for more in bad {
            assert!(parse(more).is_err(), "{more:?}");
        }
        for missing in &GOOD[..3] {
            let pairs: Vec<_> = GOOD.into_iter().filter(|pair| pair != missing).collect();
            assert!(Http2Head::parse(fields(&pairs)).is_err(), "without {missing:?}");
        }
        assert!(check_trailers(fields(&[("a", "b")])).is_ok());
        assert!(check_trailers(fields(&[(":path", "/")])).is_err());
    }
}
