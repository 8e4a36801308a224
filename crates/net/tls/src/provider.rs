//! Selects the rustls cryptography provider.
//!
//! rustls infers an application's default provider only if exactly one is compiled in, and panics
//! otherwise. A library must therefore let the application choose. Only this module names one.
//!
//! The programs use `aws-lc-rs`. `ring` lacks P-521, ML-DSA, unusual RSA sizes and EC keys without
//! a public point, and OpenSSL would add a system dependency and `unsafe` bindings.

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, SupportedKxGroup};

/// The providers that this crate's features enable, in order of preference.
#[cfg_attr(
    feature = "ring",
    expect(deprecated, reason = "ring has no post-quantum algorithms, but applications use it")
)]
const ENABLED: &[fn() -> CryptoProvider] = &[
    #[cfg(feature = "aws-lc-rs")]
    rustls::crypto::aws_lc_rs::default_provider,
    #[cfg(feature = "ring")]
    rustls::crypto::ring::default_provider,
];

const NO_PROVIDER: &str = "tls: no cryptography provider: enable the feature `aws-lc-rs` or \
    `ring` of quoin-client, or install a default rustls CryptoProvider";

/// Returns the provider that a feature enables, or else the one that the application installed.
/// Once this succeeds, the result never changes.
pub(crate) fn selected() -> Result<CryptoProvider, String> {
    if let Some(enabled) = ENABLED.first() {
        return Ok(enabled());
    }

    let installed = CryptoProvider::get_default().ok_or(NO_PROVIDER)?;
    Ok(CryptoProvider::clone(installed))
}

/// Returns those of the named key exchange groups that the provider has, in the given order.
pub(crate) fn groups(names: &[NamedGroup]) -> Result<Vec<&'static dyn SupportedKxGroup>, String> {
    let supported = selected()?.kx_groups;
    let find = |name: &NamedGroup| supported.iter().find(|group| group.name() == *name);
    Ok(names.iter().filter_map(find).copied().collect())
}
