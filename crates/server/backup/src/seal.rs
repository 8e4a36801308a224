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
/// Size of the magic, the version and the encryption flag.
const PLAIN_HEADER_BYTES: usize = MAGIC.len() + 2;
const ENCRYPTED_HEADER_BYTES: usize = PLAIN_HEADER_BYTES + KEY_ID_BYTES + SALT_BYTES;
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

    /// Wraps `payload` in the envelope of the object `name`.
    pub(crate) fn seal(&self, name: &str, payload: &[u8]) -> Result<Vec<u8>, Error> {
        let mut body = compress(payload).map_err(Error::local)?;
        let Some(key) = self.0.first() else {
            let header = [MAGIC, &[VERSION, PLAIN]].concat();
            let sum = hash(&header, name, &body);
            return Ok([&header, &body, sum.as_ref()].concat());
        };

        let failed = |_| Error::local("encryption failed");
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).map_err(failed)?;
        let header = [MAGIC, &[VERSION, ENCRYPTED], &key.id(), &salt].concat();

        let cipher = key.cipher(&salt);
        let tag = cipher.seal_in_place_separate_tag(nonce(), associated(&header, name), &mut body);
        let tag = tag.map_err(failed)?;
        Ok([&header, &body, tag.as_ref()].concat())
    }

    /// Verifies the envelope of the object `name` and returns its payload.
    pub(crate) fn open(&self, name: &str, object: &[u8]) -> Result<Bytes, Error> {
        let payload = match object.strip_prefix(MAGIC) {
            // Reject plaintext when keys are configured. Otherwise anyone with write access to the
            // store could forge objects in an encrypted backup.
            Some([1..=VERSION, PLAIN, ..]) if !self.0.is_empty() => {
                let problem = "is not encrypted; if that is expected, omit the key file";
                return Err(Error::Settings(format!("{name} {problem}")));
            }
            Some([version @ 1..=VERSION, PLAIN, ..]) => {
                let body = verify_hash(name, object)?;
                decompress(*version, body)
            }
            Some([version @ 1..=VERSION, ENCRYPTED, ..]) => {
                let body = self.decrypt(name, object)?;
                decompress(*version, &body)
            }
            Some([version, ..]) if *version > VERSION => {
                return Err(Error::corrupt(name, "is corrupt, or was written by a newer release"));
            }
            Some(_) | None => None,
        };

        payload.ok_or_else(|| corrupt(name))
    }

    /// Authenticates an encrypted object and returns its compressed body.
    fn decrypt(&self, name: &str, object: &[u8]) -> Result<Vec<u8>, Error> {
        let rest = &object[PLAIN_HEADER_BYTES..];
        let (id, rest) = rest.split_first_chunk().ok_or_else(|| corrupt(name))?;
        let (salt, ciphertext) = rest.split_first_chunk().ok_or_else(|| corrupt(name))?;
        let header = &object[..ENCRYPTED_HEADER_BYTES];

        let Some(key) = self.0.iter().find(|key| key.id() == *id) else {
            let problem = "is encrypted; specify a key file that contains its key";
            return Err(Error::Settings(format!("{name} {problem}")));
        };

        let mut body = ciphertext.to_vec();
        let opened = key.cipher(salt).open_in_place(nonce(), associated(header, name), &mut body);
        let body_bytes = opened.map_err(|_| corrupt(name))?.len();
        // Remove the tag.
        body.truncate(body_bytes);
        Ok(body)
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
        let byte = |pair: &[u8]| {
            let [high, low] = pair else { return None };
            Some(digit(high)? << 4 | digit(low)?)
        };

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

/// Checks the hash of an unencrypted object and returns its compressed body.
fn verify_hash<'a>(name: &str, object: &'a [u8]) -> Result<&'a [u8], Error> {
    let (header, rest) = object.split_at(PLAIN_HEADER_BYTES);
    let split = rest.split_last_chunk::<{ digest::SHA256_OUTPUT_LEN }>();
    let (body, sum) = split.ok_or_else(|| corrupt(name))?;

    if hash(header, name, body).as_ref() != sum {
        return Err(corrupt(name));
    }
    Ok(body)
}

fn corrupt(name: &str) -> Error {
    Error::corrupt(name, "is truncated or corrupt")
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

fn associated(header: &[u8], name: &str) -> Aad<Vec<u8>> {
    Aad::from([header, name.as_bytes()].concat())
}

fn hash(header: &[u8], name: &str, body: &[u8]) -> digest::Digest {
    let mut hash = digest::Context::new(&digest::SHA256);
    hash.update(header);
    hash.update(name.as_bytes());
    hash.update(body);
    hash.finish()
}

pub(crate) fn compress(payload: &[u8]) -> io::Result<Vec<u8>> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let frame = zstd::bulk::compress(payload, ZSTD_LEVEL)?;
    Ok([&length.to_le_bytes()[..], &frame].concat())
}

pub(crate) fn decompress(version: u8, body: &[u8]) -> Option<Bytes> {
    let (length, block) = body.split_first_chunk()?;
    let length = u32::from_le_bytes(*length) as usize;
    let is_lz4 = version <= LAST_LZ4_VERSION;

    // Validate the claimed length, because the decoder allocates that much up front.
    let expansion_max = if is_lz4 { LZ4_EXPANSION_MAX } else { ZSTD_EXPANSION_MAX };
    if length > OBJECT_BYTES_MAX.min(block.len().saturating_mul(expansion_max)) {
        return None;
    }

    let payload = match is_lz4 {
        true => lz4_flex::block::decompress(block, length).ok()?,
        false => zstd::bulk::decompress(block, length).ok()?,
    };
    (payload.len() == length).then(|| payload.into())
}
