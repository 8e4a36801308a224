//! Supports SNI names that Go accepts and rustls rejects, such as `localhost:2379` and `etcd.1`.
//!
//! A listener has one certificate and ignores the name, but rustls aborts the handshake if it is
//! invalid. The listener therefore [hides](hide) the SNI extension under a private extension type
//! before rustls parses the ClientHello. Both sides must hash the same transcript, so the hash
//! functions of the [`provider`] restore the original type. A ClientHello with a valid name is
//! never modified.
//!
//! As a client, quoin sends no SNI for such a host, but still verifies the certificate against it.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

const HANDSHAKE_RECORD: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const RECORD_HEADER_BYTES: usize = 5;
const SNI: [u8; 2] = [0, 0];
/// An extension type from the range for private use.
const HIDDEN_SNI: [u8; 2] = [0xff, 0x71];
/// Suffix that turns such a host into a name that rustls accepts. Reserved by RFC 2606.
const SUFFIX: &str = ".invalid";

/// Hides an invalid SNI extension in a connection's first TLS records, if they contain a complete
/// ClientHello.
pub(crate) fn hide(records: &mut [u8]) {
    // The offset in `records` of each byte of the message.
    let (mut offsets, mut at) = (Vec::new(), 0);
    while let Some(&[HANDSHAKE_RECORD, _, _, high, low]) = records.get(at..at + RECORD_HEADER_BYTES)
    {
        let start = at + RECORD_HEADER_BYTES;
        at = start + usize::from(u16::from_be_bytes([high, low]));
        offsets.extend(start..at.min(records.len()));
    }
    let hello: Vec<u8> = offsets.iter().map(|offset| records[*offset]).collect();
    if let Some(at) = invalid_name(&hello, SNI) {
        [records[offsets[at]], records[offsets[at + 1]]] = HIDDEN_SNI;
    }
}

/// Undoes `hide` on handshake messages, returning them as the client sent them.
pub(crate) fn restore(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut restored = Cow::Borrowed(messages);
    if let Some(at) = invalid_name(messages, HIDDEN_SNI) {
        restored.to_mut()[at..at + SNI.len()].copy_from_slice(&SNI);
    }
    restored
}

/// Returns the offset of the extension of type `kind` in a ClientHello, if it holds an invalid
/// server name.
fn invalid_name(hello: &[u8], kind: [u8; 2]) -> Option<usize> {
    /// The type and length of the message, the version, and the random bytes.
    const FIXED_BYTES: usize = 4 + 2 + 32;
    /// Size of the name list's length, plus the first name's type and length.
    const NAME_OFFSET: usize = 2 + 1 + 2;

    let vector = |at: usize, width: usize| {
        let digits = hello.get(at..at + width)?.iter();
        let end = at + width + digits.fold(0, |sum, digit| sum << 8 | usize::from(*digit));
        (end <= hello.len()).then_some(at + width..end)
    };

    hello.first().filter(|first| **first == CLIENT_HELLO)?;
    // The session ID, the cipher suites and the compression methods precede the extensions.
    let at =
        [1, 2, 1].into_iter().try_fold(FIXED_BYTES, |at, width| Some(vector(at, width)?.end))?;
    let extensions = vector(at, 2)?;

    let mut at = extensions.start;
    while at < extensions.end {
        let content = vector(at + kind.len(), 2)?;
        if hello[at..].starts_with(&kind) {
            let name = hello[content].get(NAME_OFFSET..)?;
            return ServerName::try_from(name).is_err().then_some(at);
        }
        at = content.end;
    }
    None
}

/// Returns a provider whose transcript hashes undo [`hide`].
pub(crate) fn provider(plain: &CryptoProvider) -> Result<Arc<CryptoProvider>, String> {
    static SUITES: OnceLock<Vec<SupportedCipherSuite>> = OnceLock::new();
    let all = crate::provider::selected()?.cipher_suites;
    let suites = SUITES.get_or_init(|| all.iter().map(restoring).collect());

    let find = |it: &SupportedCipherSuite| suites.iter().find(|own| own.suite() == it.suite());
    let cipher_suites = plain.cipher_suites.iter().filter_map(find).copied().collect();
    Ok(Arc::new(CryptoProvider { cipher_suites, ..plain.clone() }))
}

/// Returns `suite` with a hash that restores the hidden SNI. Leaks it, because rustls needs
/// `'static` suites; this runs once per suite.
fn restoring(suite: &SupportedCipherSuite) -> SupportedCipherSuite {
    let wrap = |common: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(RestoringHash(common.hash_provider))),
        ..*common
    };
    match *suite {
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: wrap(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: wrap(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
    }
}

struct RestoringHash(&'static dyn Hash);

impl Hash for RestoringHash {
    fn start(&self) -> Box<dyn Context> {
        Box::new(RestoringContext(self.0.start()))
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

/// A transcript hash that restores the hidden SNI. rustls hashes complete messages, so a
/// ClientHello is always at the start of an update.
struct RestoringContext(Box<dyn Context>);

impl Context for RestoringContext {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, data: &[u8]) {
        self.0.update(&restore(data));
    }
}

/// Returns the rustls server name for `host`. If rustls rejects `host`, returns a substitute and
/// disables SNI in `config`.
pub(crate) fn server_name(
    host: &str,
    config: &mut Arc<ClientConfig>,
) -> Option<ServerName<'static>> {
    let host = host.trim_end_matches('.').split('%').next()?;
    ServerName::try_from(host.to_owned()).ok().or_else(|| {
        Arc::make_mut(config).enable_sni = false;
        ServerName::try_from(format!("{host}{SUFFIX}")).ok()
    })
}

/// Returns the original host that was passed to [`server_name`].
pub(crate) fn host_of(name: &ServerName<'_>) -> String {
    let name = name.to_str();
    let odd = name.strip_suffix(SUFFIX).filter(|host| ServerName::try_from(*host).is_err());
    odd.unwrap_or(&name).to_owned()
}
