//! Workloads as pre-encoded request templates, in which only the key or lease ID changes.
//!
//! Keys and lease IDs have a fixed width, so patching them never changes a length field. They are
//! drawn from a seeded generator, so both servers in a comparison see the same sequence.

use fastrand::Rng;
use prost::Message;
use quoin_api::etcdserverpb::{
    Compare, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, compare, request_op,
};

/// Prefix of all benchmark keys that have no lease.
pub const KEY_PREFIX: &str = "bench/";
/// Prefix of the keys that are attached to a lease.
pub const LEASED_PREFIX: &str = "lease/";
/// ID of lease number zero. This ID and all later ones encode as 9-byte varints.
const FIRST_LEASE: i64 = 1 << 56;
const LEASE_BYTES: usize = 9;
/// Exclusive end of the key range with `KEY_PREFIX`.
pub(crate) const KEY_END: &str = "bench0";
const DIGITS: usize = 11;
/// Maximum number of distinct keys that the fixed-width key format allows.
pub const MAX_KEYS: u64 = 100_000_000_000;

/// Returns the key with this number.
pub(crate) fn key_name(number: u64) -> String {
    format!("{KEY_PREFIX}{number:0DIGITS$}")
}

/// The type of request that a workload sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMode {
    /// Writes one key.
    Put,
    /// Reads one key with a linearizable read.
    RangeLinearizable,
    /// Reads one key with a serializable read.
    RangeSerializable,
    /// Writes one key in a transaction whose version comparison always succeeds.
    Txn,
    /// Reads a page of keys with an exact count of the whole remaining range, like a Kubernetes
    /// list.
    Page {
        /// Maximum number of keys returned.
        limit: u32,
        /// Whether the read is serializable rather than linearizable.
        serializable: bool,
    },
    /// Grants a lease.
    LeaseGrant {
        /// The lease TTL in seconds.
        ttl_s: u32,
    },
    /// Renews a lease, using a new stream for each renewal.
    KeepAlive,
    /// Writes a key and attaches it to the lease with the same number.
    LeasedPut,
    /// Sets one key through the v2 API.
    V2Set,
    /// Reads one key through the v2 API.
    V2Get {
        /// Whether to use a quorum read rather than a local read.
        quorum: bool,
    },
    /// Waits for the next change to a v2 key.
    V2Wait,
}

impl RequestMode {
    /// Returns the name used in tables and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::RangeLinearizable => "range-lin",
            Self::RangeSerializable => "range-ser",
            Self::Txn => "txn",
            Self::Page { .. } => "page",
            Self::LeaseGrant { .. } => "lease-grant",
            Self::KeepAlive => "keep-alive",
            Self::LeasedPut => "leased-put",
            Self::V2Set => "v2-set",
            Self::V2Get { quorum: false } => "v2-get",
            Self::V2Get { quorum: true } => "v2-get-quorum",
            Self::V2Wait => "v2-wait",
        }
    }

    /// Returns whether the workload uses the v2 API, over HTTP/1.1.
    pub fn is_v2(self) -> bool {
        matches!(self, Self::V2Set | Self::V2Get { .. } | Self::V2Wait)
    }

    /// Returns the gRPC method path, or the v2 keys path.
    pub fn path(self) -> &'static str {
        match self {
            Self::Put | Self::LeasedPut => "/etcdserverpb.KV/Put",
            Self::RangeLinearizable | Self::RangeSerializable | Self::Page { .. } => {
                "/etcdserverpb.KV/Range"
            }
            Self::Txn => "/etcdserverpb.KV/Txn",
            Self::LeaseGrant { .. } => "/etcdserverpb.Lease/LeaseGrant",
            Self::KeepAlive => "/etcdserverpb.Lease/LeaseKeepAlive",
            Self::V2Set | Self::V2Get { .. } | Self::V2Wait => "/v2/keys/",
        }
    }

    fn prefix(self) -> &'static str {
        if self == Self::LeasedPut { LEASED_PREFIX } else { KEY_PREFIX }
    }

    fn encode(self, name: &str, value: Vec<u8>) -> Vec<u8> {
        let key = || name.to_owned().into();
        let range = |serializable| RangeRequest { key: key(), serializable, ..Default::default() };
        let put =
            |value: Vec<u8>| PutRequest { key: key(), value: value.into(), ..Default::default() };

        match self {
            Self::Put => put(value).encode_to_vec(),
            Self::RangeLinearizable => range(false).encode_to_vec(),
            Self::RangeSerializable => range(true).encode_to_vec(),
            Self::Txn => {
                let always_true = Compare {
                    result: compare::CompareResult::Greater.into(),
                    target: compare::CompareTarget::Version.into(),
                    key: key(),
                    target_union: Some(compare::TargetUnion::Version(-1)),
                    ..Default::default()
                };
                let put = request_op::Request::RequestPut(put(value));
                let success = vec![RequestOp { request: Some(put) }];
                TxnRequest { compare: vec![always_true], success, ..Default::default() }
                    .encode_to_vec()
            }
            Self::Page { limit, serializable } => {
                let range_end = KEY_END.to_owned().into();
                RangeRequest { range_end, limit: limit.into(), ..range(serializable) }
                    .encode_to_vec()
            }
            Self::LeaseGrant { ttl_s } => {
                LeaseGrantRequest { ttl: ttl_s.into(), id: FIRST_LEASE }.encode_to_vec()
            }
            Self::KeepAlive => LeaseKeepAliveRequest { id: FIRST_LEASE }.encode_to_vec(),
            Self::LeasedPut => PutRequest { lease: FIRST_LEASE, ..put(value) }.encode_to_vec(),
            Self::V2Set | Self::V2Get { .. } | Self::V2Wait => self.encode_v2(name, &value),
        }
    }

    /// Encodes a v2 request as HTTP/1.1.
    fn encode_v2(self, key: &str, value: &[u8]) -> Vec<u8> {
        let method = if self == Self::V2Set { "PUT" } else { "GET" };
        let query = if self == Self::V2Wait {
            "?wait=true"
        } else if self == (Self::V2Get { quorum: true }) {
            "?quorum=true"
        } else {
            ""
        };
        let target = format!("{method} {}{key}{query}", self.path());
        let head = format!("{target} HTTP/1.1\r\nHost: localhost\r\n");
        if self != Self::V2Set {
            return format!("{head}\r\n").into_bytes();
        }
        // Letters need no URL encoding, so the value keeps the requested size.
        let letters = value.iter().map(|byte| char::from(b'a' + byte % 26));
        let form: String = "value=".chars().chain(letters).collect();
        let length = form.len();
        let kind = "Content-Type: application/x-www-form-urlencoded";
        format!("{head}{kind}\r\nContent-Length: {length}\r\n\r\n{form}").into_bytes()
    }
}

/// An encoded request (a prefixed gRPC message or an HTTP/1.1 request), with the offsets at which
/// the key number or lease ID is patched in.
#[derive(Debug)]
pub struct Template {
    bytes: Vec<u8>,
    offsets: Vec<usize>,
    lease_offset: Option<usize>,
}

impl Template {
    /// Encodes a request for `mode`. `value_size` is ignored if the request has no value.
    pub fn new(mode: RequestMode, value_size: usize, seed: u64) -> Self {
        let mut value = vec![0; value_size];
        Rng::with_seed(seed).fill(&mut value);
        // Keep digits out of the value, so that the search below matches only the key.
        value.iter_mut().for_each(|byte| *byte |= 0x80);

        let digits = "0".repeat(DIGITS);
        let body = mode.encode(&format!("{}{digits}", mode.prefix()), value);
        let length = u32::try_from(body.len()).expect("the size of a value is bounded");
        let mut bytes = Vec::new();
        if !mode.is_v2() {
            bytes.push(0);
            bytes.extend_from_slice(&length.to_be_bytes());
        }
        let prefix = bytes.len();
        bytes.extend_from_slice(&body);

        let is_key = |window: &[u8]| window == digits.as_bytes();
        let starts = bytes.windows(DIGITS).enumerate().skip(prefix);
        let offsets = starts.filter(|(_, window)| is_key(window)).map(|(start, _)| start).collect();
        let mut starts = bytes.windows(LEASE_BYTES);
        let lease_offset = starts.position(|window| window == lease_bytes(0));
        Self { bytes, offsets, lease_offset }
    }

    /// Patches in the key or lease with this number and returns the encoded request.
    pub fn render(&mut self, number: u64) -> &[u8] {
        let mut digits = [b'0'; DIGITS];
        let mut rest = number;
        for digit in digits.iter_mut().rev() {
            *digit += (rest % 10).to_le_bytes()[0];
            rest /= 10;
        }
        for offset in &self.offsets {
            self.bytes[*offset..offset + DIGITS].copy_from_slice(&digits);
        }
        if let Some(offset) = self.lease_offset {
            self.bytes[offset..offset + LEASE_BYTES].copy_from_slice(&lease_bytes(number));
        }
        &self.bytes
    }
}

/// Returns the ID of lease `number`, encoded as a protobuf varint.
fn lease_bytes(number: u64) -> [u8; LEASE_BYTES] {
    let mut rest = FIRST_LEASE.unsigned_abs() + number;
    let mut bytes = [0; LEASE_BYTES];
    for byte in &mut bytes {
        *byte = (rest & 0x7f) as u8 | 0x80;
        rest >>= 7;
    }
    bytes[LEASE_BYTES - 1] &= 0x7f;
    bytes
}

/// The order in which a workload accesses keys.
#[derive(Clone, Debug)]
pub enum KeySequence {
    /// Each key once, in ascending order.
    Sequential {
        /// The number of the next key.
        next: u64,
    },
    /// Uniformly random keys.
    Random {
        /// The random number generator.
        random: Rng,
        /// The number of distinct keys. Never zero.
        space: u64,
    },
}

impl KeySequence {
    /// Creates a sequence that yields each key once, in ascending order.
    pub fn sequential() -> Self {
        Self::Sequential { next: 0 }
    }

    /// Creates a sequence that draws uniformly from `space` keys.
    pub fn random(seed: u64, space: u64) -> Self {
        Self::Random { random: Rng::with_seed(seed), space: space.max(1) }
    }

    /// Returns the number of the next key.
    pub fn next_key(&mut self) -> u64 {
        match self {
            Self::Sequential { next } => {
                *next += 1;
                *next - 1
            }
            Self::Random { random, space } => random.u64(..*space),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http2::connection::MESSAGE_PREFIX;

    fn render(mode: RequestMode, number: u64) -> Vec<u8> {
        let mut template = Template::new(mode, 32, 1);
        template.render(12_345_678_901);
        let message = template.render(number);
        let (prefix, body) = message.split_at(MESSAGE_PREFIX);
        assert_eq!(prefix, [0, 0, 0, 0, u8::try_from(body.len()).unwrap()]);
        body.to_vec()
    }

    #[test]
    fn put_template_patches_the_key() {
        let put = PutRequest::decode(render(RequestMode::Put, 42).as_slice()).unwrap();
        assert_eq!(put.key, "bench/00000000042");
        assert_eq!(put.value.len(), 32);
    }

    #[test]
    fn range_template_patches_the_key() {
        for (mode, serializable) in
            [(RequestMode::RangeLinearizable, false), (RequestMode::RangeSerializable, true)]
        {
            let range = RangeRequest::decode(render(mode, 7).as_slice()).unwrap();
            assert_eq!((range.key.as_ref(), range.limit), (&b"bench/00000000007"[..], 0));
            assert_eq!((range.range_end.as_ref(), range.serializable), (&b""[..], serializable));
        }
    }

    #[test]
    fn page_range_covers_the_last_key() {
        let page = RangeRequest::decode(
            render(RequestMode::Page { limit: 500, serializable: true }, 7).as_slice(),
        )
        .unwrap();
        assert_eq!((page.key.as_ref(), page.limit), (&b"bench/00000000007"[..], 500));
        assert!(page.serializable);
        assert!(page.range_end > "bench/99999999999" && page.range_end == KEY_END);
    }

    #[test]
    fn txn_template_patches_both_keys() {
        let txn = TxnRequest::decode(render(RequestMode::Txn, 99_999_999_999).as_slice()).unwrap();
        assert_eq!(txn.compare[0].key, "bench/99999999999");
        let Some(request_op::Request::RequestPut(put)) = &txn.success[0].request else {
            panic!("{txn:?} must contain a put")
        };
        assert_eq!(put.key, "bench/99999999999");
    }

    #[test]
    fn lease_templates_patch_the_lease_id() {
        let number = MAX_KEYS - 1;
        let id = FIRST_LEASE + i64::try_from(number).unwrap();
        let grant = render(RequestMode::LeaseGrant { ttl_s: 300 }, number);
        let grant = LeaseGrantRequest::decode(grant.as_slice()).unwrap();
        assert_eq!((grant.id, grant.ttl), (id, 300));
        let renewal = render(RequestMode::KeepAlive, number);
        assert_eq!(LeaseKeepAliveRequest::decode(renewal.as_slice()).unwrap().id, id);
        let put = PutRequest::decode(render(RequestMode::LeasedPut, number).as_slice()).unwrap();
        assert_eq!((put.key.as_ref(), put.lease), (&b"lease/99999999999"[..], id));
    }

    #[test]
    fn v2_templates_are_complete_http_requests() {
        let text = |mode, size, number| {
            let mut template = Template::new(mode, size, 1);
            template.render(99_999_999_999);
            String::from_utf8(template.render(number).to_vec()).unwrap()
        };
        let set = text(RequestMode::V2Set, 256, 42);
        let (head, body) = set.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("PUT /v2/keys/bench/00000000042 HTTP/1.1\r\n"), "{head}");
        assert!(head.ends_with(&format!("\r\nContent-Length: {}", body.len())), "{head}");
        let value = body.strip_prefix("value=").unwrap();
        assert!(value.len() == 256 && value.bytes().all(|byte| byte.is_ascii_lowercase()));
        let get = text(RequestMode::V2Get { quorum: true }, 256, 7);
        let expected =
            "GET /v2/keys/bench/00000000007?quorum=true HTTP/1.1\r\nHost: localhost\r\n\r\n";
        assert_eq!(get, expected);
        assert!(text(RequestMode::V2Wait, 0, 7).contains("00000000007?wait=true HTTP"));
    }

    #[test]
    fn same_seed_yields_same_keys() {
        let draw = |seed| {
            let mut keys = KeySequence::random(seed, 1000);
            (0..100).map(|_| keys.next_key()).collect::<Vec<u64>>()
        };
        assert_eq!(draw(5), draw(5));
        assert_ne!(draw(5), draw(6));
        assert!(draw(5).iter().all(|key| *key < 1000));
        let mut sequential = KeySequence::sequential();
        assert_eq!([sequential.next_key(), sequential.next_key()], [0, 1]);
    }
}
