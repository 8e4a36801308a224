//! JWT signing keys, for the RFC 7518 algorithms that etcd supports.
//!
//! A private key signs and verifies; a public key only verifies. Key files are PEM in any format
//! that etcd reads: PKCS #1, PKCS #8, SEC 1, or a certificate for a public key. For the `HS*`
//! algorithms, the file's content is the secret.

use std::fmt;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, ParsedPublicKey,
    RsaEncoding, RsaKeyPair, VerificationAlgorithm,
};
use quoin_gocompat::pem_blocks;
use quoin_tls::key_of_certificate;

/// etcd's error messages for a missing key and for a mismatched key pair.
const MISSING: &str = "auth: missing key data";
const MISMATCH: &str = "auth: public and private keys don't match";

/// A JWT key, bound to its algorithm.
pub(crate) enum JwtKey {
    Hmac(Box<hmac::Key>),
    Pair { private: Option<PrivateKey>, public: ParsedPublicKey },
}

pub(crate) enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// The signature algorithm, which also determines how the private key is parsed.
#[derive(Clone, Copy)]
enum SigningAlgorithm {
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

impl JwtKey {
    /// Parses the keys for the signing method `method`. Returns `None` if the method is unknown.
    pub(crate) fn new(
        method: &str,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Option<Result<Self, String>> {
        use SigningAlgorithm::{Ecdsa, Ed25519, Rsa};

        let secret = |algorithm| {
            let secret = private.filter(|secret| !secret.is_empty()).ok_or(MISSING)?;
            Ok(Self::Hmac(Box::new(hmac::Key::new(algorithm, secret))))
        };
        let pair = |signing, verification| Self::pair(signing, verification, private, public);

        Some(match method {
            "HS256" => secret(hmac::HMAC_SHA256),
            "HS384" => secret(hmac::HMAC_SHA384),
            "HS512" => secret(hmac::HMAC_SHA512),
            "RS256" => {
                pair(Rsa(&signature::RSA_PKCS1_SHA256), &signature::RSA_PKCS1_2048_8192_SHA256)
            }
            "RS384" => {
                pair(Rsa(&signature::RSA_PKCS1_SHA384), &signature::RSA_PKCS1_2048_8192_SHA384)
            }
            "RS512" => {
                pair(Rsa(&signature::RSA_PKCS1_SHA512), &signature::RSA_PKCS1_2048_8192_SHA512)
            }
            "PS256" => pair(Rsa(&signature::RSA_PSS_SHA256), &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => pair(Rsa(&signature::RSA_PSS_SHA384), &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => pair(Rsa(&signature::RSA_PSS_SHA512), &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => pair(
                Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
                &signature::ECDSA_P256_SHA256_FIXED,
            ),
            "ES384" => pair(
                Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
                &signature::ECDSA_P384_SHA384_FIXED,
            ),
            "ES512" => pair(
                Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING),
                &signature::ECDSA_P521_SHA512_FIXED,
            ),
            "EdDSA" => pair(Ed25519, &signature::ED25519),
            _ => return None,
        })
    }

    fn pair(
        signing: SigningAlgorithm,
        verification: &'static dyn VerificationAlgorithm,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Result<Self, String> {
        let private = private.map(|file| PrivateKey::read(signing, &pem(file)?)).transpose()?;
        let public = match (public, &private) {
            (Some(file), _) => {
                let der = pem(file)?;
                ParsedPublicKey::new(verification, key_of_certificate(&der).unwrap_or(&der))
            }
            (None, Some(private)) => ParsedPublicKey::new(verification, private.public_key()),
            (None, None) => return Err(MISSING.to_owned()),
        };
        let public =
            public.map_err(|_| format!("key is not a valid {} public key", signing.name()))?;
        let key = Self::Pair { private, public };
        let is_mismatch = key.sign(b"").is_some_and(|signature| !key.verify(b"", &signature));
        if is_mismatch { Err(MISMATCH.to_owned()) } else { Ok(key) }
    }

    /// Signs `text`. Returns `None` if only a public key is configured.
    pub(crate) fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Hmac(key) => Some(hmac::sign(key, text).as_ref().to_vec()),
            Self::Pair { private, .. } => private.as_ref()?.sign(text),
        }
    }

    pub(crate) fn can_sign(&self) -> bool {
        !matches!(self, Self::Pair { private: None, .. })
    }

    /// Returns whether `given` is a valid signature of `text`.
    pub(crate) fn verify(&self, text: &[u8], given: &[u8]) -> bool {
        match self {
            Self::Hmac(key) => hmac::verify(key, text, given).is_ok(),
            Self::Pair { public, .. } => public.verify_sig(text, given).is_ok(),
        }
    }
}

impl SigningAlgorithm {
    fn name(self) -> &'static str {
        match self {
            Self::Rsa(_) => "RSA",
            Self::Ecdsa(_) => "ECDSA",
            Self::Ed25519 => "Ed25519",
        }
    }
}

impl PrivateKey {
    fn read(signing: SigningAlgorithm, der: &[u8]) -> Result<Self, String> {
        let read = match signing {
            SigningAlgorithm::Rsa(encoding) => RsaKeyPair::from_der(der)
                .or_else(|_| RsaKeyPair::from_pkcs8(der))
                .map(|pair| Self::Rsa(pair, encoding)),
            SigningAlgorithm::Ecdsa(curve) => {
                EcdsaKeyPair::from_private_key_der(curve, der).map(Self::Ecdsa)
            }
            SigningAlgorithm::Ed25519 => {
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Self::Ed25519)
            }
        };
        read.map_err(|error| format!("key is not a valid {} private key: {error}", signing.name()))
    }

    fn public_key(&self) -> &[u8] {
        match self {
            Self::Rsa(pair, _) => pair.public_key().as_ref(),
            Self::Ecdsa(pair) => pair.public_key().as_ref(),
            Self::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &SystemRandom::new(), text, &mut signature).ok()?;
                Some(signature)
            }
            Self::Ecdsa(pair) => {
                Some(pair.sign(&SystemRandom::new(), text).ok()?.as_ref().to_vec())
            }
            Self::Ed25519(pair) => Some(pair.sign(text).as_ref().to_vec()),
        }
    }
}

/// Returns the DER bytes of the first key in a PEM file. As in etcd, any PEM label is accepted.
fn pem(file: &[u8]) -> Result<Vec<u8>, String> {
    let key = pem_blocks(file).into_iter().find(|block| block.label != "EC PARAMETERS");
    let missing = || "invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key".to_owned();
    key.map(|block| block.der).ok_or_else(missing)
}

impl fmt::Debug for JwtKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print key material.
        formatter.write_str("Key")
    }
}
