//! Fast path for decoding the most common entries: a header plus a put or a transaction.
//!
//! prost initializes every field of an `InternalRaftRequest`, which costs more than applying a put,
//! so these entries are decoded by hand. Anything else falls back to prost.
//!
//! Invariant: any entry that [`read`] accepts decodes identically with prost, within prost's limit
//! of about 50 nested transactions. Otherwise members would diverge.

use std::ops::Range;

use bytes::Bytes;
use prost::Message;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quoin_api::varint;

use super::{EntryRequest, Envelope};
use crate::auth::RequestUser;

/// Protobuf tags (field number and wire type) of `InternalRaftRequest`.
const PUT: u64 = tag(4, BYTES);
const TXN: u64 = tag(6, BYTES);
const HEADER: u64 = tag(100, BYTES);
/// Protobuf wire types.
const NUMBER: u64 = 0;
const BYTES: u64 = 2;

/// The deepest nesting of transactions. etcd's default `--max-txn-ops` allows no more.
const NESTING_MAX: usize = 128;

/// Returns the protobuf tag of field number `field` with wire type `kind`.
const fn tag(field: u64, kind: u64) -> u64 {
    field << 3 | kind
}

/// Decodes an entry, or returns `None` if it needs the general decoder.
pub(super) fn read(entry: &Bytes) -> Option<Envelope> {
    let mut fields = FieldCursor::of(entry, 0..entry.len());
    let mut request = None;
    let mut header = None;
    while !fields.is_at_end() {
        let tag = fields.number()?;
        let value = fields.bytes()?;
        let slot = match tag {
            PUT | TXN => &mut request,
            HEADER => &mut header,
            _ => return None,
        };
        // Fall back on a repeated message field, which prost would merge.
        if slot.replace((tag, value)).is_some() {
            return None;
        }
    }

    let (id, user) = match header {
        Some((_, header)) => read_header(entry, header)?,
        None => (0, RequestUser::default()),
    };
    let request = match request? {
        (PUT, put) => EntryRequest::Put(read_put(entry, put)?),
        (_, txn) => EntryRequest::Txn(read_txn(entry, txn, NESTING_MAX)?),
    };
    Some(Envelope { id, user, request })
}

/// Returns a copy of the entry in which the strings of the header and of an auth request are UTF-8.
/// etcd before 3.7 accepts any bytes there, and every member must apply such an entry.
pub(super) fn with_valid_strings(entry: &Bytes) -> Vec<u8> {
    const SUBSTITUTE: u8 = 0x1a;

    let mut copy = entry.to_vec();
    for (field, message) in FieldCursor::of(entry, 0..entry.len()).delimited() {
        let has_strings_up_to = match field {
            // `RoleGrantPermission` and `RoleRevokePermission` have keys after the name.
            1203 | 1204 => 1,
            100 | 1000..1300 => u64::MAX,
            _ => continue,
        };

        for (field, string) in FieldCursor::of(entry, message).delimited() {
            if field <= has_strings_up_to && str::from_utf8(&entry[string.clone()]).is_err() {
                let invalid = copy[string].iter_mut().filter(|byte| !byte.is_ascii());
                invalid.for_each(|byte| *byte = SUBSTITUTE);
            }
        }
    }
    copy
}

/// Decodes the `RequestHeader` at `range` into the request ID and the user. `None` makes the caller
/// fall back to prost.
fn read_header(entry: &Bytes, range: Range<usize>) -> Option<(u64, RequestUser)> {
    const ID: u64 = tag(1, NUMBER);
    const USER: u64 = tag(2, BYTES);
    const AUTH_REVISION: u64 = tag(3, NUMBER);

    let mut fields = FieldCursor::of(entry, range);
    let mut id = 0;
    let mut user = RequestUser::default();
    while !fields.is_at_end() {
        match fields.number()? {
            ID => id = fields.number()?,
            USER => user.name = str::from_utf8(&entry[fields.bytes()?]).ok()?.to_owned(),
            AUTH_REVISION => user.auth_revision = fields.number()?,
            _ => return None,
        }
    }
    Some((id, user))
}

/// Decodes the put at `range` without copying. `None` makes the caller fall back to prost.
fn read_put(entry: &Bytes, range: Range<usize>) -> Option<PutRequest> {
    const KEY: u64 = tag(1, BYTES);
    const VALUE: u64 = tag(2, BYTES);
    const LEASE: u64 = tag(3, NUMBER);
    const PREV_KV: u64 = tag(4, NUMBER);
    const IGNORE_VALUE: u64 = tag(5, NUMBER);
    const IGNORE_LEASE: u64 = tag(6, NUMBER);

    let mut put = PutRequest::default();
    let mut fields = FieldCursor::of(entry, range);
    while !fields.is_at_end() {
        // As in protobuf, the last occurrence of a repeated scalar field wins.
        match fields.number()? {
            KEY => put.key = entry.slice(fields.bytes()?),
            VALUE => put.value = entry.slice(fields.bytes()?),
            LEASE => put.lease = fields.number()? as i64,
            PREV_KV => put.prev_kv = fields.number()? != 0,
            IGNORE_VALUE => put.ignore_value = fields.number()? != 0,
            IGNORE_LEASE => put.ignore_lease = fields.number()? != 0,
            _ => return None,
        }
    }
    Some(put)
}

/// Decodes the transaction at `range`, with up to `levels` more inside it. `None` makes the caller
/// fall back to prost.
fn read_txn(entry: &Bytes, range: Range<usize>, levels: usize) -> Option<TxnRequest> {
    const COMPARE: u64 = tag(1, BYTES);
    const SUCCESS: u64 = tag(2, BYTES);
    const FAILURE: u64 = tag(3, BYTES);

    let mut txn = TxnRequest::default();
    let mut fields = FieldCursor::of(entry, range);
    while !fields.is_at_end() {
        let tag = fields.number()?;
        let part = fields.bytes()?;
        match tag {
            COMPARE => push(&mut txn.compare, read_compare(entry, part)?),
            SUCCESS => push(&mut txn.success, read_operation(entry, part, levels)?),
            FAILURE => push(&mut txn.failure, read_operation(entry, part, levels)?),
            _ => return None,
        }
    }
    Some(txn)
}

/// Appends to a list that usually has one element. Avoids `Vec`'s initial capacity of four, because
/// the elements are large.
fn push<T>(list: &mut Vec<T>, element: T) {
    if list.is_empty() {
        list.reserve_exact(1);
    }
    list.push(element);
}

/// Decodes the comparison at `range`. `None` makes the caller fall back to prost.
fn read_compare(entry: &Bytes, range: Range<usize>) -> Option<Compare> {
    const RESULT: u64 = tag(1, NUMBER);
    const TARGET: u64 = tag(2, NUMBER);
    const KEY: u64 = tag(3, BYTES);
    const VERSION: u64 = tag(4, NUMBER);
    const CREATE_REVISION: u64 = tag(5, NUMBER);
    const MOD_REVISION: u64 = tag(6, NUMBER);
    const VALUE: u64 = tag(7, BYTES);
    const LEASE: u64 = tag(8, NUMBER);
    const RANGE_END: u64 = tag(64, BYTES);

    let mut compare = Compare::default();
    let mut fields = FieldCursor::of(entry, range);
    while !fields.is_at_end() {
        let operand = match fields.number()? {
            RESULT => {
                compare.result = fields.number()? as i32;
                continue;
            }
            TARGET => {
                compare.target = fields.number()? as i32;
                continue;
            }
            KEY => {
                compare.key = entry.slice(fields.bytes()?);
                continue;
            }
            RANGE_END => {
                compare.range_end = entry.slice(fields.bytes()?);
                continue;
            }
            VERSION => TargetUnion::Version(fields.number()? as i64),
            CREATE_REVISION => TargetUnion::CreateRevision(fields.number()? as i64),
            MOD_REVISION => TargetUnion::ModRevision(fields.number()? as i64),
            VALUE => TargetUnion::Value(entry.slice(fields.bytes()?)),
            LEASE => TargetUnion::Lease(fields.number()? as i64),
            _ => return None,
        };
        compare.target_union = Some(operand);
    }
    Some(compare)
}

/// Decodes the transaction operation at `range`. `None` makes the caller fall back to prost.
fn read_operation(entry: &Bytes, range: Range<usize>, levels: usize) -> Option<RequestOp> {
    const RANGE: u64 = tag(1, BYTES);
    const PUT: u64 = tag(2, BYTES);
    const DELETE_RANGE: u64 = tag(3, BYTES);
    const NESTED: u64 = tag(4, BYTES);

    let mut fields = FieldCursor::of(entry, range);
    let tag = fields.number()?;
    let part = fields.bytes()?;
    // Fall back on trailing fields, which prost would merge.
    if !fields.is_at_end() {
        return None;
    }

    let request = match tag {
        RANGE => Operation::RequestRange(RangeRequest::decode(entry.slice(part)).ok()?),
        PUT => Operation::RequestPut(read_put(entry, part)?),
        DELETE_RANGE => {
            Operation::RequestDeleteRange(DeleteRangeRequest::decode(entry.slice(part)).ok()?)
        }
        NESTED => Operation::RequestTxn(read_txn(entry, part, levels.checked_sub(1)?)?),
        _ => return None,
    };
    Some(RequestOp { request: Some(request) })
}

/// Returns whether applying the entry may read stored values. Runs for every proposal, so it only
/// scans tags and does not allocate. Returns `true` for any entry that it cannot parse.
pub(crate) fn may_read_values(entry: &Bytes) -> bool {
    find_read(entry, 0..entry.len(), MessageKind::Envelope).unwrap_or(true)
}

/// The protobuf message types that [`may_read_values`] descends into.
#[derive(Clone, Copy)]
enum MessageKind {
    Envelope,
    Txn,
    Compare,
    Operation,
    Put,
}

/// Returns whether applying the `part` message at `range` may read a stored value, for a value
/// comparison or a put with `ignore_value`. Returns `None` if it cannot be parsed.
fn find_read(entry: &Bytes, range: Range<usize>, part: MessageKind) -> Option<bool> {
    let mut fields = FieldCursor::of(entry, range);
    while !fields.is_at_end() {
        let tag = fields.number()?;
        let wire_type = tag & 7;
        let field = tag >> 3;

        let reads = match (wire_type, part, field) {
            // `target`.
            (NUMBER, MessageKind::Compare, 2) => {
                fields.number()? as i32 == CompareTarget::Value as i32
            }
            // `ignore_value`.
            (NUMBER, MessageKind::Put, 5) => fields.number()? != 0,
            (NUMBER, ..) => {
                fields.number()?;
                false
            }
            (BYTES, MessageKind::Envelope, 4) | (BYTES, MessageKind::Operation, 2) => {
                find_read(entry, fields.bytes()?, MessageKind::Put)?
            }
            (BYTES, MessageKind::Envelope, 6) => {
                find_read(entry, fields.bytes()?, MessageKind::Txn)?
            }
            (BYTES, MessageKind::Txn, 1) => {
                find_read(entry, fields.bytes()?, MessageKind::Compare)?
            }
            (BYTES, MessageKind::Txn, 2 | 3) => {
                find_read(entry, fields.bytes()?, MessageKind::Operation)?
            }
            // Assume that a nested transaction reads. The full decoder then handles it, with a
            // depth limit.
            (BYTES, MessageKind::Operation, 4) => true,
            (BYTES, ..) => {
                fields.bytes()?;
                false
            }
            _ => return None,
        };

        if reads {
            return Some(true);
        }
    }
    Some(false)
}

/// A cursor over the varints and length-delimited fields of a protobuf message. Reads return `None`
/// on malformed or truncated input.
struct FieldCursor<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> FieldCursor<'a> {
    /// Creates a cursor over the message at `range` within `entry`.
    fn of(entry: &'a Bytes, range: Range<usize>) -> Self {
        Self { message: &entry[..range.end], at: range.start }
    }

    fn is_at_end(&self) -> bool {
        self.at == self.message.len()
    }

    fn number(&mut self) -> Option<u64> {
        varint::read_at(self.message, &mut self.at)
    }

    /// Reads a length-delimited field and returns its byte range within the entry.
    fn bytes(&mut self) -> Option<Range<usize>> {
        let length = usize::try_from(self.number()?).ok()?;
        let end = self.at.checked_add(length).filter(|end| *end <= self.message.len())?;
        let field = self.at..end;
        self.at = end;
        Some(field)
    }

    /// Returns the number and byte range of each length-delimited field, up to any malformed one.
    fn delimited(mut self) -> Vec<(u64, Range<usize>)> {
        let mut found = Vec::new();
        while let Some(tag) = self.number() {
            let is_valid = match tag & 7 {
                NUMBER => self.number().is_some(),
                BYTES => self.bytes().map(|range| found.push((tag >> 3, range))).is_some(),
                _ => false,
            };
            if !is_valid {
                break;
            }
        }
        found
    }
}

#[cfg(test)]
mod tests;
