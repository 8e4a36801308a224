//! The envelope of every backup object: the payload is compressed, then encrypted or hashed.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `QUOINBAK` |
//! | 1 | format version, 3 |
//! | 1 | 0: not encrypted; 1: encrypted |
//! | 8 + 32 | only if encrypted: key ID, random salt |
//! | 4 + n | payload length (little-endian) and Zstandard frame; LZ4 before version 3 |
//! | 32 or 16 | SHA-256 hash, or the AES-256-GCM tag if the previous row is encrypted |
//!
//! The hash or tag also covers the header and the object name, so one object cannot be substituted
//! for another. Each object is encrypted with its own key, derived from the salt with HKDF-SHA256.
//! The nonce can therefore be constant, and a master key can encrypt any number of objects.

use std::fmt;
use std::io;
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::{digest, hkdf, hmac};
use bytes::Bytes;

use crate::error::Error;

/// Maximum size of an object or payload: a full batch plus the largest possible WAL entry.
pub(crate) const OBJECT_BYTES_MAX: usize = 528 << 20;

const MAGIC: &[u8] = b"QUOINBAK";
const VERSION: u8 = 3;
const LAST_LZ4_VERSION: u8 = 2;
const ZSTD_LEVEL: i32 = 1;
const PLAIN: u8 = 0;
const ENCRYPTED: u8 = 1;
const KEY_BYTES: usize = 32;
const KEY_ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
const KEY_FILE_BYTES_MAX: u64 = 64 << 10;
/// Upper bounds for the compression ratio of an LZ4 block and a Zstandard frame.
const LZ4_EXPANSION_MAX: usize = 256;
const ZSTD_EXPANSION_MAX: usize = 32 << 10;

/// The encryption keys from a key file. The first key encrypts and all keys decrypt. An empty list
/// disables encryption.
#[derive(Default)]
pub(crate) struct EncryptionKeys(Vec<EncryptionKey>);

struct EncryptionKey([u8; KEY_BYTES]);

impl EncryptionKeys {
    pub(crate) fn read(path: &Path) -> Result<Self, Error> {
        let text = quoin_gocompat::read_file(path, KEY_FILE_BYTES_MAX)
            .map_err(|error| Error::Settings(format!("cannot read key file {path:?}: {error}")))?;
        Self::parse(&String::from_utf8_lossy(&text)).ok_or_else(|| {
            Error::Settings(format!(
                "key file {path:?} must have one key of 64 hexadecimal digits on each line; make \
                 one with `openssl rand -hex 32`"
            ))
        })
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let keys: Vec<EncryptionKey> =
            text.split_whitespace().map(EncryptionKey::parse).collect::<Option<_>>()?;
        (!keys.is_empty()).then_some(Self(keys))
    }

    pub(crate) fn seal(&self, name: &str, payload: &[u8]) -> Result<Vec<u8>, Error> {
        let mut body = compress(payload).map_err(Error::local)?;
        let Some(key) = self.0.first() else {
            let header = [MAGIC, &[VERSION, PLAIN]].concat();
            return Ok([&header, &body, hash(&header, name, &body).as_ref()].concat());
        };
        let failed = |_| Error::local("encryption failed");
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).map_err(failed)?;
        let header = [MAGIC, &[VERSION, ENCRYPTED], &key.id(), &salt].concat();
        let cipher = key.cipher(&salt);
        let tag = cipher.seal_in_place_separate_tag(nonce(), associated(&header, name), &mut body);
        Ok([&header, &body, tag.map_err(failed)?.as_ref()].concat())
    }

    pub(crate) fn open(&self, name: &str, object: &[u8]) -> Result<Bytes, Error> {
        let rejected = |problem: &str| Err(Error::Settings(format!("{name} {problem}")));
        let header_before = |rest: &[u8]| &object[..object.len() - rest.len()];
        let corrupt = || Error::corrupt(name, "is truncated or corrupt");
        match object.strip_prefix(MAGIC).ok_or_else(corrupt)? {
            // Reject plaintext when keys are configured. Otherwise anyone with write access to the
            // store could forge objects in an encrypted backup.
            [1..=VERSION, PLAIN, ..] if !self.0.is_empty() => {
                rejected("is not encrypted; if that is expected, omit the key file")
            }
            [version @ 1..=VERSION, PLAIN, rest @ ..] => {
                let split = rest.split_last_chunk::<{ digest::SHA256_OUTPUT_LEN }>();
                let (body, sum) = split.ok_or_else(corrupt)?;
                if hash(header_before(rest), name, body).as_ref() != sum {
                    return Err(corrupt());
                }
                decompress(*version, body).ok_or_else(corrupt)
            }
            [version @ 1..=VERSION, ENCRYPTED, rest @ ..] => {
                let (id, rest) = rest.split_first_chunk().ok_or_else(corrupt)?;
                let (salt, rest) = rest.split_first_chunk().ok_or_else(corrupt)?;
                let Some(key) = self.0.iter().find(|key| key.id() == *id) else {
                    return rejected("is encrypted; specify a key file that contains its key");
                };
                let (mut body, associated) = (rest.to_vec(), associated(header_before(rest), name));
                let body = key.cipher(salt).open_in_place(nonce(), associated, &mut body);
                body.ok().and_then(|body| decompress(*version, body)).ok_or_else(corrupt)
            }
            [version, ..] if *version > VERSION => {
                Err(Error::corrupt(name, "is corrupt, or was written by a newer release"))
            }
            _ => Err(corrupt()),
        }
    }
}

/// Prints only the number of keys, never the key material.
impl fmt::Debug for EncryptionKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl EncryptionKey {
    fn parse(hex: &str) -> Option<Self> {
        let digit = |digit: &u8| char::from(*digit).to_digit(16).map(|value| value as u8);
        let byte = |pair: &[u8]| Some(digit(pair.first()?)? << 4 | digit(pair.get(1)?)?);
        let bytes: Vec<u8> = hex.as_bytes().chunks(2).map(byte).collect::<Option<_>>()?;
        bytes.try_into().ok().map(Self)
    }

    /// Returns the key's public ID, which distinguishes a wrong key from a corrupt object.
    fn id(&self) -> [u8; KEY_ID_BYTES] {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), b"quoin backup key ID");
        *tag.as_ref().first_chunk().expect("a hash is longer than an ID")
    }

    fn cipher(&self, salt: &[u8; SALT_BYTES]) -> LessSafeKey {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let key = secret.expand(&[b"quoin backup object"], &AES_256_GCM);
        LessSafeKey::new(key.expect("HKDF can derive 32 bytes").into())
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn associated(header: &[u8], name: &str) -> Aad<Vec<u8>> {
    Aad::from([header, name.as_bytes()].concat())
}

fn hash(header: &[u8], name: &str, body: &[u8]) -> digest::Digest {
    let mut hash = digest::Context::new(&digest::SHA256);
    [header, name.as_bytes(), body].iter().for_each(|part| hash.update(part));
    hash.finish()
}

pub(crate) fn compress(payload: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    Ok([&length.to_le_bytes()[..], &zstd::bulk::compress(payload, ZSTD_LEVEL)?].concat())
}

pub(crate) fn decompress(version: u8, body: &[u8]) -> Option<Bytes> {
    let (length, block) = body.split_first_chunk()?;
    let (length, is_lz4) = (u32::from_le_bytes(*length) as usize, version <= LAST_LZ4_VERSION);
    let expansion_max = if is_lz4 { LZ4_EXPANSION_MAX } else { ZSTD_EXPANSION_MAX };
    // Validate the claimed length, because the decoder allocates that much up front.
    if length > OBJECT_BYTES_MAX.min(block.len().saturating_mul(expansion_max)) {
        return None;
    }
    let payload = match is_lz4 {
        true => lz4_flex::decompress(block, length).ok()?,
        false => zstd::bulk::decompress(block, length).ok()?,
    };
    (payload.len() == length).then(|| payload.into())
}
