//! Signs and verifies JSON Web Tokens (`--auth-token=jwt,…`).
//!
//! This crate opens no file: the caller passes a function that reads the key files. It needs no runtime either, because
//! `aws-lc-rs` draws the random numbers for signatures itself.
//!
//! The format is written here, and `aws-lc-rs` does the cryptography. The crate `jsonwebtoken` lacks ES512, which etcd
//! accepts, and checks the expiry against the system's clock instead of the runtime's.
//!
//! A token names its user, the auth revision at the login, and the time at which it expires. Every member that has the
//! key can verify it. Names of options, texts of errors and the form of tokens are etcd's
//! (`server/auth/{jwt,options}.go`). Only the claim `quorate_login` is not etcd's, and etcd ignores it.

mod token;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use quorate_runtime::clock::WallTime;
use quorate_types::{Error, GoDuration};
use rustls_pki_types::pem::{PemObject as _, SectionKind};
use serde::{Deserialize, Deserializer, Serialize};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

pub use token::{TokenClaims, TokenKind, TokenSigner};

const INVALID_OPTIONS: &str = "auth: invalid auth options";
const MISSING_KEY: &str = "auth: missing key data";
const KEY_MISMATCH: &str = "auth: public and private keys don't match";
/// Validity of a token without the option `ttl`.
const TTL_DEFAULT: Duration = Duration::from_secs(5 * 60);
const OPTIONS: [&str; 4] = ["sign-method", "pub-key", "priv-key", "ttl"];

/// Reads the content of a file, or says why that is not possible.
pub type ReadFile<'a> = &'a dyn Fn(&str) -> Result<Vec<u8>, String>;

/// Parses `flag`, the value of `--auth-token`, and calls `read` for the key files that it names. Returns the argument
/// `simple` if the flag selects simple tokens.
///
/// # Errors
/// The errors have etcd's texts. If an option is wrong, the log says which one.
pub fn token_kind(flag: &str, simple: TokenKind, read: ReadFile<'_>) -> Result<TokenKind, String> {
    let mut parts = flag.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for part in parts {
        let is_valid = match part.split('=').collect::<Vec<_>>().as_slice() {
            [name, value] => options.insert(*name, *value).is_none(),
            _ => false,
        };
        if !is_valid {
            tracing::error!(option = flag, "invalid token option");
            return Err(INVALID_OPTIONS.into());
        }
    }
    match kind {
        "simple" => Ok(simple),
        "jwt" => Ok(TokenKind::Signed(Arc::new(JwtSigner::new(&options, read)?))),
        "" => Ok(TokenKind::None),
        other => {
            tracing::warn!(r#type = other, error = INVALID_OPTIONS, "unknown token type");
            Err(INVALID_OPTIONS.into())
        }
    }
}

/// The kind of key that a signing method uses, with its algorithms.
#[derive(Clone, Copy)]
enum SigningMethod {
    Hmac(hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

impl SigningMethod {
    fn named(name: &str) -> Option<SigningMethod> {
        Some(match name {
            "HS256" => SigningMethod::Hmac(hmac::HMAC_SHA256),
            "HS384" => SigningMethod::Hmac(hmac::HMAC_SHA384),
            "HS512" => SigningMethod::Hmac(hmac::HMAC_SHA512),
            "RS256" => SigningMethod::Rsa(&signature::RSA_PKCS1_SHA256, &signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => SigningMethod::Rsa(&signature::RSA_PKCS1_SHA384, &signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => SigningMethod::Rsa(&signature::RSA_PKCS1_SHA512, &signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => SigningMethod::Rsa(&signature::RSA_PSS_SHA256, &signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => SigningMethod::Rsa(&signature::RSA_PSS_SHA384, &signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => SigningMethod::Rsa(&signature::RSA_PSS_SHA512, &signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => {
                SigningMethod::Ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, &signature::ECDSA_P256_SHA256_FIXED)
            }
            "ES384" => {
                SigningMethod::Ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, &signature::ECDSA_P384_SHA384_FIXED)
            }
            "ES512" => {
                SigningMethod::Ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, &signature::ECDSA_P521_SHA512_FIXED)
            }
            "EdDSA" => SigningMethod::Ed25519,
            _ => return None,
        })
    }
}

/// A key that signs tokens.
enum PrivateKey {
    Rsa(Box<RsaKeyPair>, &'static dyn RsaEncoding),
    Ecdsa(Box<EcdsaKeyPair>),
    Ed25519(Box<Ed25519KeyPair>),
}

impl PrivateKey {
    /// Reads the key of a PEM file. The error has the text of etcd's JWT library, followed by the reason.
    fn read(method: SigningMethod, pem: &[u8]) -> Result<Self, String> {
        let sections = sections(pem)?;
        let found = sections.iter().find(|(kind, _)| {
            matches!(kind, SectionKind::PrivateKey | SectionKind::RsaPrivateKey | SectionKind::EcPrivateKey)
        });
        let (_, der) = found.ok_or("invalid key: Key must be a PEM encoded PKCS1 or PKCS8 key")?;
        match method {
            SigningMethod::Rsa(encoding, _) => {
                let key = RsaKeyPair::from_der(der).or_else(|_| RsaKeyPair::from_pkcs8(der));
                let key = key.map_err(|why| format!("key is not a valid RSA private key ({why})"))?;
                Ok(PrivateKey::Rsa(Box::new(key), encoding))
            }
            SigningMethod::Ecdsa(algorithm, _) => {
                let key = EcdsaKeyPair::from_private_key_der(algorithm, der);
                let key = key.map_err(|why| format!("key is not a valid ECDSA private key for this method ({why})"))?;
                Ok(PrivateKey::Ecdsa(Box::new(key)))
            }
            SigningMethod::Ed25519 | SigningMethod::Hmac(_) => {
                let key = Ed25519KeyPair::from_pkcs8(der);
                let key = key.map_err(|why| format!("key is not a valid Ed25519 private key ({why})"))?;
                Ok(PrivateKey::Ed25519(Box::new(key)))
            }
        }
    }

    fn public_key(&self) -> Vec<u8> {
        match self {
            PrivateKey::Rsa(key, _) => key.public_key().as_ref().to_vec(),
            PrivateKey::Ecdsa(key) => key.public_key().as_ref().to_vec(),
            PrivateKey::Ed25519(key) => key.public_key().as_ref().to_vec(),
        }
    }

    /// Signs a message; `None` if the library fails.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            PrivateKey::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            PrivateKey::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            PrivateKey::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }
}

/// The keys of a method.
enum Keys {
    /// One key signs and verifies.
    Shared(hmac::Key),
    Pair {
        /// `None` if this member can only verify tokens.
        private: Option<PrivateKey>,
        public: Vec<u8>,
        algorithm: &'static dyn VerificationAlgorithm,
    },
}

/// Signs and verifies JSON Web Tokens.
struct JwtSigner {
    /// The name of the method, which each token repeats.
    method: String,
    keys: Keys,
    ttl: Duration,
}

#[derive(Serialize, Deserialize)]
struct JwtHeader {
    alg: String,
    #[serde(default)]
    typ: String,
}

/// The content of a token. Go writes the fields in this order.
#[derive(Serialize, Deserialize)]
struct Claims {
    /// When the token expires. A `null` makes the token invalid; it does not count as a missing claim.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    exp: Option<serde_json::Value>,
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    nbf: Option<serde_json::Value>,
    revision: serde_json::Number,
    username: String,
    /// Identifies the password of the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quorate_login: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(value: D) -> Result<Option<serde_json::Value>, D::Error> {
    serde_json::Value::deserialize(value).map(Some)
}

/// A time in a token, in whole seconds since the Unix epoch. The inner `None` means that the claim is missing; as in
/// Go's library, 0 counts as missing. The outer `None` means that the value is not a number.
fn time_of(claim: Option<&serde_json::Value>) -> Option<Option<f64>> {
    let Some(value) = claim else { return Some(None) };
    let secs = value.as_f64()?;
    Some((secs != 0.0).then_some(secs.floor()))
}

impl JwtSigner {
    fn new(options: &BTreeMap<&str, &str>, read: ReadFile<'_>) -> Result<Self, String> {
        let unusable = |error: String| {
            tracing::error!(error, "problem loading JWT options");
            INVALID_OPTIONS.to_owned()
        };
        let given = |name: &str| options.get(name).copied().filter(|value| !value.is_empty());
        let ttl = match given("ttl").map(GoDuration::parse) {
            None => TTL_DEFAULT,
            // A negative time makes tokens that have expired already, as in etcd.
            Some(Ok(ttl)) => ttl.positive().unwrap_or_default(),
            Some(Err(error)) => return Err(unusable(error.to_string())),
        };
        let read = |name: &str| match given(name) {
            None => Ok(Vec::new()),
            Some(path) => read(path).map_err(|error| unusable(format!("open {path}: {error}"))),
        };
        let (public, private) = (read("pub-key")?, read("priv-key")?);
        let name = given("sign-method").unwrap_or_default();
        let method =
            SigningMethod::named(name).ok_or_else(|| unusable("auth: invalid auth signature method".into()))?;
        let unknown: Vec<&str> = options.keys().copied().filter(|name| !OPTIONS.contains(name)).collect();
        if !unknown.is_empty() {
            tracing::warn!(keys = ?unknown, "unknown JWT options");
        }
        Ok(Self { method: name.to_owned(), keys: keys(method, &private, &public)?, ttl })
    }
}

/// Reads the keys of a method from PEM files, which are empty if they were not given.
fn keys(method: SigningMethod, private: &[u8], public: &[u8]) -> Result<Keys, String> {
    let algorithm: &'static dyn VerificationAlgorithm = match method {
        SigningMethod::Hmac(_) if private.is_empty() => return Err(MISSING_KEY.into()),
        SigningMethod::Hmac(algorithm) => return Ok(Keys::Shared(hmac::Key::new(algorithm, private))),
        SigningMethod::Rsa(_, algorithm) | SigningMethod::Ecdsa(_, algorithm) => algorithm,
        SigningMethod::Ed25519 => &signature::ED25519,
    };
    let private = if private.is_empty() { None } else { Some(PrivateKey::read(method, private)?) };
    let public = if public.is_empty() { None } else { Some(public_key(public)?) };
    let own = private.as_ref().map(PrivateKey::public_key);
    match (own, public) {
        (Some(own), Some(public)) if own != public => Err(KEY_MISMATCH.into()),
        (Some(public), _) | (None, Some(public)) => Ok(Keys::Pair { private, public, algorithm }),
        (None, None) => Err(MISSING_KEY.into()),
    }
}

/// The public key in a PEM file, which may also be a certificate.
fn public_key(pem: &[u8]) -> Result<Vec<u8>, String> {
    let unreadable = |why: &str| format!("invalid key: {why}");
    for (kind, der) in sections(pem)? {
        let key = match kind {
            SectionKind::PublicKey => {
                let key = SubjectPublicKeyInfo::from_der(&der).map(|(_, key)| key.subject_public_key.data.to_vec());
                // PKCS #1 is the form that the other one contains.
                key.or_else(|error| RSAPublicKey::from_der(&der).map(|_| der.clone()).map_err(|_| error))
            }
            SectionKind::Certificate => X509Certificate::from_der(&der)
                .map(|(_, certificate)| certificate.public_key().subject_public_key.data.to_vec()),
            _ => continue,
        };
        return key.map_err(|error| unreadable(&error.to_string()));
    }
    Err(unreadable("Key must be a PEM encoded PKCS1 or PKCS8 key"))
}

fn sections(pem: &[u8]) -> Result<Vec<(SectionKind, Vec<u8>)>, String> {
    // The reader does not know this label. Go goes by the content, whatever the label is.
    let pem = encoding_rs::UTF_8.decode(pem).0.replace(" RSA PUBLIC KEY-", " PUBLIC KEY-");
    let sections = <(SectionKind, Vec<u8>)>::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>();
    sections.map_err(|error| format!("invalid key: damaged PEM data ({error})"))
}

impl JwtSigner {
    fn token(&self, claims: &TokenClaims, login: Option<&str>, now: WallTime) -> Result<String, Error> {
        let header = JwtHeader { alg: self.method.clone(), typ: "JWT".into() };
        let content = Claims {
            exp: Some((now.unix_secs() + self.ttl.as_secs()).into()),
            nbf: None,
            revision: claims.revision.into(),
            username: claims.username.clone(),
            quorate_login: login.map(str::to_owned),
        };
        let part = |json: serde_json::Result<String>| json.map(|json| BASE64_URL_SAFE_NO_PAD.encode(json));
        let (Ok(header), Ok(content)) = (part(serde_json::to_string(&header)), part(serde_json::to_string(&content)))
        else {
            return Err(Error::InvalidAuthToken);
        };
        let message = format!("{header}.{content}");
        let signature = match &self.keys {
            Keys::Shared(key) => hmac::sign(key, message.as_bytes()).as_ref().to_vec(),
            Keys::Pair { private: None, .. } => return Err(Error::TokenVerifyOnly),
            Keys::Pair { private: Some(key), .. } => key.sign(message.as_bytes()).ok_or(Error::InvalidAuthToken)?,
        };
        Ok(format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
    }
}

impl TokenSigner for JwtSigner {
    fn sign(&self, claims: &TokenClaims, now: WallTime) -> Result<String, Error> {
        self.token(claims, None, now)
    }

    fn sign_login(&self, claims: &TokenClaims, login: &str, now: WallTime) -> Result<String, Error> {
        self.token(claims, Some(login), now)
    }

    fn verify(&self, token: &str, now: WallTime) -> Option<TokenClaims> {
        self.verify_login(token, now).map(|(claims, _)| claims)
    }

    fn verify_login(&self, token: &str, now: WallTime) -> Option<(TokenClaims, Option<String>)> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, content) = message.split_once('.')?;
        let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
        let header: JwtHeader = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;
        // Without this check, a public key could be used as the key of an HMAC.
        if header.alg != self.method {
            return None;
        }
        match &self.keys {
            Keys::Shared(key) => hmac::verify(key, message.as_bytes(), &signature).ok()?,
            Keys::Pair { public, algorithm, .. } => {
                UnparsedPublicKey::new(*algorithm, public).verify(message.as_bytes(), &signature).ok()?;
            }
        }
        let claims: Claims = serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(content).ok()?).ok()?;
        let now = now.unix_nanos() as f64 / 1e9;
        let is_valid = time_of(claims.exp.as_ref())?.is_none_or(|end| now < end)
            && time_of(claims.nbf.as_ref())?.is_none_or(|begin| now >= begin);
        // Go reads every number as a float.
        let revision = claims.revision.as_f64()? as u64;
        is_valid.then_some((TokenClaims { username: claims.username, revision }, claims.quorate_login))
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
    use aws_lc_rs::rsa;

    use super::*;

    const NOW: WallTime = WallTime::from_unix_nanos(1_800_000_000_000_000_000);

    fn claims() -> TokenClaims {
        TokenClaims { username: "root".into(), revision: 7 }
    }

    fn pem(label: &str, der: &[u8]) -> String {
        let text = base64::prelude::BASE64_STANDARD.encode(der);
        let lines: Vec<&str> = text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).unwrap()).collect();
        format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
    }

    /// The contents of files by their names.
    type Files = BTreeMap<String, String>;

    /// Makes a new key for `method`: the file `name`, and its public part in `name.pub`.
    fn generate(method: &str, name: &str, files: &mut Files) {
        let (key, spki) = match SigningMethod::named(method).unwrap() {
            SigningMethod::Hmac(_) => {
                files.insert(name.to_owned(), "secret".to_owned());
                return;
            }
            SigningMethod::Rsa(..) => {
                let key = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap();
                let der: Pkcs8V1Der<'_> = key.as_der().unwrap();
                (der.as_ref().to_vec(), key.public_key().as_der().unwrap().as_ref().to_vec())
            }
            SigningMethod::Ecdsa(algorithm, _) => {
                let key = EcdsaKeyPair::generate(algorithm).unwrap();
                let der = key.to_pkcs8v1().unwrap().as_ref().to_vec();
                (der, key.public_key().as_der().unwrap().as_ref().to_vec())
            }
            SigningMethod::Ed25519 => {
                let key = Ed25519KeyPair::generate().unwrap();
                let der = key.to_pkcs8v1().unwrap().as_ref().to_vec();
                (der, key.public_key().as_der().unwrap().as_ref().to_vec())
            }
        };
        files.insert(name.to_owned(), pem("PRIVATE KEY", &key));
        files.insert(format!("{name}.pub"), pem("PUBLIC KEY", &spki));
    }

    fn signer(flag: &str, files: &Files) -> Result<Arc<dyn TokenSigner>, String> {
        let read =
            |name: &str| files.get(name).map(|file| file.clone().into_bytes()).ok_or_else(|| "missing".to_owned());
        match token_kind(flag, TokenKind::None, &read)? {
            TokenKind::Signed(signer) => Ok(signer),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_method_signs_tokens_that_its_public_key_verifies() {
        let mut files = Files::new();
        for method in [
            "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512",
            "EdDSA",
        ] {
            generate(method, "key", &mut files);
            let has_public = !method.starts_with("HS");
            let both = if has_public { ",pub-key=key.pub" } else { "" };
            let own = signer(&format!("jwt,sign-method={method},priv-key=key,ttl=10s{both}"), &files).unwrap();
            let token = own.sign(&claims(), NOW).unwrap();
            assert_eq!(own.verify(&token, NOW), Some(claims()), "{method}");
            let at = |secs: u64| WallTime::from_unix_nanos(NOW.unix_nanos() + secs * 1_000_000_000);
            assert_eq!((own.verify(&token, at(9)), own.verify(&token, at(10))), (Some(claims()), None), "{method}");
            let (message, signature) = token.rsplit_once('.').unwrap();
            let forged = message.replacen('.', ".e30", 1);
            assert_eq!(own.verify(&format!("{forged}.{signature}"), NOW), None, "{method}");
            if has_public {
                let other = signer(&format!("jwt,sign-method={method},pub-key=key.pub"), &files).unwrap();
                assert_eq!(other.verify(&token, NOW), Some(claims()), "{method}");
                assert_eq!(other.sign(&claims(), NOW), Err(Error::TokenVerifyOnly));
            }
        }
    }

    #[test]
    fn a_token_has_the_same_header_and_claims_as_in_etcd() {
        let files = Files::from([("key".to_owned(), "secret".to_owned())]);
        let token = signer("jwt,sign-method=HS256,priv-key=key", &files).unwrap();
        let token = token.sign(&claims(), NOW).unwrap();
        let parts: Vec<Vec<u8>> = token.split('.').map(|part| BASE64_URL_SAFE_NO_PAD.decode(part).unwrap()).collect();
        assert_eq!(parts[0], br#"{"alg":"HS256","typ":"JWT"}"#);
        assert_eq!(parts[1], br#"{"exp":1800000300,"revision":7,"username":"root"}"#);
    }

    #[test]
    fn errors_have_etcds_texts() {
        let mut files = Files::new();
        generate("ES256", "a", &mut files);
        generate("ES256", "b", &mut files);
        for (flag, error) in [
            ("jwt", INVALID_OPTIONS),
            ("jwt,sign-method=none", INVALID_OPTIONS),
            ("jwt,sign-method=RS256,x", INVALID_OPTIONS),
            ("jwt,ttl=1s,ttl=2s,sign-method=HS256", INVALID_OPTIONS),
            ("jwt,sign-method=HS256,ttl=1", INVALID_OPTIONS),
            ("jwt,sign-method=HS256,priv-key=missing", INVALID_OPTIONS),
            ("other", INVALID_OPTIONS),
            ("jwt,sign-method=HS256", MISSING_KEY),
            ("jwt,sign-method=RS256", MISSING_KEY),
            ("jwt,sign-method=ES256,priv-key=a,pub-key=b.pub", KEY_MISMATCH),
        ] {
            assert_eq!(signer(flag, &files).err().as_deref(), Some(error), "{flag}");
        }
        let wrong_key = signer("jwt,sign-method=RS256,priv-key=a", &files).err().unwrap();
        assert!(wrong_key.starts_with("key is not a valid RSA private key"), "{wrong_key}");
        assert!(matches!(token_kind("", TokenKind::None, &|_| Ok(Vec::new())), Ok(TokenKind::None)));
    }

    #[test]
    fn keys_are_read_by_their_content_and_after_a_byte_order_mark() {
        let key = rsa::KeyPair::generate(rsa::KeySize::Rsa2048).unwrap();
        let private: Pkcs8V1Der<'_> = key.as_der().unwrap();
        for public in [key.public_key().as_ref(), key.public_key().as_der().unwrap().as_ref()] {
            let files = [("key", pem("RSA PRIVATE KEY", private.as_ref())), ("pub", pem("RSA PUBLIC KEY", public))];
            let files = Files::from(files.map(|(name, text)| (name.to_owned(), format!("\u{feff}{text}"))));
            let token = signer("jwt,sign-method=RS256,priv-key=key,pub-key=pub", &files).unwrap().sign(&claims(), NOW);
            let verifier = signer("jwt,sign-method=RS256,pub-key=pub", &files).unwrap();
            assert_eq!(verifier.verify(&token.unwrap(), NOW), Some(claims()));
        }
    }
}
