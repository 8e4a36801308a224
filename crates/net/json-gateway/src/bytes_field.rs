//! The base64 form of `bytes` fields, which make up most of a large message.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurposeConfig};
use memchr::memchr2;

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
type Base64Engine = base64::engine::Simd;
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
type Base64Engine = base64::engine::GeneralPurpose;

/// With and without padding, each for the standard and the URL-safe alphabet.
static ENGINES: LazyLock<[[Base64Engine; 2]; 2]> = LazyLock::new(|| {
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
    let paddings = [DecodePaddingMode::RequireCanonical, DecodePaddingMode::RequireNone];
    paddings.map(|padding| engines(config.with_decode_padding_mode(padding)))
});

/// Decodes standard or URL-safe base64, with or without padding.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let is_url_safe = memchr2(b'-', b'_', text.as_bytes()).is_some();
    let is_unpadded = !text.len().is_multiple_of(4);
    let engine = &ENGINES[usize::from(is_unpadded)][usize::from(is_url_safe)];

    if memchr2(b'\r', b'\n', text.as_bytes()).is_some() {
        return engine.decode(text.replace(['\r', '\n'], "")).ok();
    }
    engine.decode(text).ok()
}

/// Appends `bytes` as a JSON string in standard base64.
pub(crate) fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    // Without space for the fields that follow, a large value would be copied again.
    out.reserve(bytes.len() / 2 * 3);
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = ENGINES[0][0].encode_slice(bytes, &mut out[start..]);
    out.truncate(start + written.expect("the buffer was sized for the base64 output"));
    out.push(b'"');
}

#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
fn engines(config: GeneralPurposeConfig) -> [Base64Engine; 2] {
    [Base64Engine::standard(config), Base64Engine::url_safe(config)]
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
fn engines(config: GeneralPurposeConfig) -> [Base64Engine; 2] {
    use base64::alphabet::{STANDARD, URL_SAFE};
    [Base64Engine::new(&STANDARD, config), Base64Engine::new(&URL_SAFE, config)]
}
