//! Encodes and decodes the users and roles of a checkpoint. The parent module documents the format.

use bytes::{BufMut, BytesMut};
use prost::Message;

use super::blocks::BlockReader;
use super::format::{put_bytes, put_list};
use crate::auth::Auth;
use crate::file_error::CheckpointError;

pub(super) fn put(out: &mut BytesMut, auth: &Auth) {
    out.put_u8(u8::from(auth.is_enabled()));
    out.put_u64_le(auth.revision());

    let users: Vec<_> = auth.users().collect();
    put_list(out, &users, |out, user| put_bytes(out, &user.encode_to_vec()));
    let roles: Vec<_> = auth.roles().collect();
    put_list(out, &roles, |out, role| put_bytes(out, &role.encode_to_vec()));
}

pub(super) fn read(content: &mut BlockReader) -> Result<Auth, CheckpointError> {
    let is_enabled = content.bool()?;
    let revision = content.u64()?;
    let users = content.list(message)?;
    let roles = content.list(message)?;

    let auth = Auth::restored(is_enabled, revision, users, roles);
    auth.ok_or_else(|| content.corrupt("a duplicate or non-UTF-8 user or role name"))
}

fn message<T: Message + Default>(content: &mut BlockReader) -> Result<T, CheckpointError> {
    let bytes = content.bytes()?;
    T::decode(bytes).map_err(|_| content.corrupt("a malformed user or role"))
}
