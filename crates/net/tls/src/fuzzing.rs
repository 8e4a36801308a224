//! Entry point for the fuzz target: runs the handshake's parsers without files, sockets or a clock.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};

use crate::certificate::Certificate;
use crate::certificate_rules::is_valid_for;
use crate::reason::certificate_reason;
use crate::revocations;
use crate::settings::CipherSuites;
use crate::subject::common_name;
use crate::trust::{Purpose, TrustStore};

/// A fixed Unix time in 2033.
const NOW: Duration = Duration::from_secs(2_000_000_000);

/// Verifies `chain` (client certificate, intermediate, trusted CA) against the CRL `revoked`.
/// Returns the client certificate's signed bytes if it is trusted and not revoked.
///
/// # Panics
/// Panics if the re-encoded certificate that webpki sees differs in meaning from the original.
pub fn accepted<'a>(chain: [&'a [u8]; 3], revoked: &[u8]) -> Option<&'a [u8]> {
    let list = revocations::parse(revoked);
    let certificate = Certificate::read(chain[0])?;

    let claims = |it: &Certificate<'_>| {
        let name = common_name(it.subject).map(str::to_owned);
        (name, it.validity(), it.serial.to_vec(), it.key.to_vec())
    };
    let claimed = claims(&certificate);
    if let Some(plain) = certificate.normalize(true) {
        let plain = Certificate::read(&plain).expect("a re-encoded certificate parses");
        assert_eq!(claims(&plain), claimed);
        assert_eq!(plain.alternative_names().count(), 0, "names are checked on the original");
    }

    let [leaf, intermediate, ca] = chain.map(CertificateDer::from);
    is_valid_for(&leaf, "good.test");
    let provider = CipherSuites::default().provider().expect("the fuzzers enable a provider");
    let trusted = TrustStore::new("", vec![ca.into_owned()], &provider);
    let now = UnixTime::since_unix_epoch(NOW);
    let checked = trusted.check(&leaf, &[intermediate], now, Purpose::Client);
    checked.map_err(|error| certificate_reason(&error)).ok()?;

    let mut lists = list.iter().flatten();
    let is_revoked = lists.any(|it| !matches!(it.find_serial(certificate.serial), Ok(None)));
    (!is_revoked).then_some(certificate.signed)
}
