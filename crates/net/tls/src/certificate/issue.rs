//! Checks signatures and assembles certificates for a CA.
//!
//! Invariant: names are copied byte by byte, because that is how Go matches an issuer.

use super::{Certificate, EXTENSIONS, VERSION_3};
use crate::der::{BIT_STRING, DerValue, INTEGER, SEQUENCE, values, write};

/// Extension OIDs: 2.5.29.14 and 35.
const SUBJECT_KEY_ID: &[u8] = &[0x55, 0x1d, 0x0e];
const AUTHORITY_KEY_ID: &[u8] = &[0x55, 0x1d, 0x23];

impl<'a> Certificate<'a> {
    /// Returns whether the basic constraints mark a CA.
    pub fn is_ca(&self) -> bool {
        self.basic_constraints().is_some_and(|it| it.is_ca)
    }

    /// Returns the public key without its algorithm.
    pub fn public_key(&self) -> &'a [u8] {
        bits(self.key)
    }

    /// Returns the subject key identifier.
    pub fn key_id(&self) -> Option<&'a [u8]> {
        values(self.extension(SUBJECT_KEY_ID)?).next().map(|id| id.content)
    }

    /// Returns whether `ca` issued this certificate. Checks the signature, because anyone can copy
    /// the name of a CA.
    pub fn is_signed_by(&self, ca: &Certificate<'_>) -> bool {
        let Ok(provider) = crate::provider::selected() else { return false };
        let mut algorithms = provider.signature_verification_algorithms.all.iter();
        let signature = bits(self.signature);
        self.issuer == ca.subject
            && algorithms
                .any(|it| it.verify_signature(ca.public_key(), self.signed, signature).is_ok())
    }

    /// Encodes a certificate that `ca` issues with the subject, key and extensions of this one.
    ///
    /// `terms` supplies the serial number, the validity, the authority key identifier and the
    /// algorithm of `sign`. Returns `None` if signing fails or the result exceeds 64 KiB.
    pub fn reissue(
        &self,
        ca: &Certificate<'_>,
        terms: &Certificate<'_>,
        sign: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let mut fields = vec![VERSION_3.to_vec(), write(INTEGER, &[terms.serial])?];
        for content in [terms.algorithm, ca.subject, terms.validity, self.subject, self.key] {
            fields.push(write(SEQUENCE, &[content])?);
        }

        let of_ca = values(terms.extensions).filter(is_authority_key_id);
        let own = values(self.extensions).filter(|it| !is_authority_key_id(it));
        let extensions: Vec<&[u8]> = of_ca.chain(own).map(|it| it.encoded).collect();
        if !extensions.is_empty() {
            fields.push(write(EXTENSIONS, &[&write(SEQUENCE, &extensions)?])?);
        }

        let signed = write(SEQUENCE, &[&fields.concat()])?;
        let signature = write(BIT_STRING, &[&[0], &sign(&signed)?])?;
        write(SEQUENCE, &[&signed, &write(SEQUENCE, &[terms.algorithm])?, &signature])
    }
}

fn is_authority_key_id(extension: &DerValue<'_>) -> bool {
    values(extension.content).next().is_some_and(|id| id.content == AUTHORITY_KEY_ID)
}

/// Returns the BIT STRING that follows an algorithm, without its count of unused bits.
fn bits(pair: &[u8]) -> &[u8] {
    values(pair).nth(1).and_then(|bits| bits.content.get(1..)).unwrap_or_default()
}
