//! [`Token`]: the text with which a machine joins.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use base64_simd::URL_SAFE_NO_PAD;
use pando_rpc::tls::Fingerprint;
use sha2::{Digest as _, Sha256};

/// The beginnings of the two kinds of tokens. The digit is the version of the format.
const OF_HOST: &str = "pando1-host-";
const OF_CLIENT: &str = "pando1-client-";
/// The bytes at the end that show a token which was copied wrongly.
const CHECK_BYTES: usize = 2;
/// The hexadecimal digits of the ID of a token.
const ID_DIGITS: usize = 8;

/// The secret of a token.
pub type Secret = [u8; 16];

/// See the [module](self). Only the secret counts at the signer, which knows the role and the time itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub is_for_client: bool,
    pub secret: Secret,
    /// The authority that the signer has to prove.
    pub authority: Fingerprint,
    /// Seconds since the Unix epoch.
    pub expires: u64,
    pub signer: SocketAddr,
}

/// Returns the form in which the signer stores a secret.
pub fn digest_of(secret: &[u8]) -> String {
    hex::encode(Sha256::digest(secret))
}

/// Returns the public name of the token with a digest.
pub fn id_of(digest: &str) -> &str {
    digest.get(..ID_DIGITS).unwrap_or(digest)
}

impl Token {
    pub fn id(&self) -> String {
        id_of(&digest_of(&self.secret)).to_owned()
    }

    fn decode(is_for_client: bool, encoded: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode_to_vec(encoded).ok()?;
        let (content, check) = bytes.split_last_chunk::<CHECK_BYTES>()?;
        if Sha256::digest(content)[..CHECK_BYTES] != *check {
            return None;
        }
        let (secret, rest) = content.split_first_chunk()?;
        let (authority, rest) = rest.split_first_chunk()?;
        let (expires, signer) = rest.split_first_chunk()?;
        let signer = str::from_utf8(signer).ok()?.parse().ok()?;
        Some(Self {
            is_for_client,
            secret: *secret,
            authority: *authority,
            expires: u64::from_be_bytes(*expires),
            signer,
        })
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signer = self.signer.to_string();
        let mut bytes = [&self.secret[..], &self.authority, &self.expires.to_be_bytes(), signer.as_bytes()].concat();
        bytes.extend_from_slice(&Sha256::digest(&bytes)[..CHECK_BYTES]);
        write!(f, "{}{}", if self.is_for_client { OF_CLIENT } else { OF_HOST }, URL_SAFE_NO_PAD.encode_to_string(bytes))
    }
}

impl FromStr for Token {
    type Err = String;

    /// Reads a token that a terminal may have wrapped, or an editor saved. An error never quotes the secret.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}').split_whitespace().collect::<String>();
        let token = match (text.strip_prefix(OF_HOST), text.strip_prefix(OF_CLIENT)) {
            (Some(encoded), _) => Self::decode(false, encoded),
            (_, Some(encoded)) => Self::decode(true, encoded),
            _ => return Err(format!("a token begins with {OF_HOST} or {OF_CLIENT}: `pando token create` prints one")),
        };
        token.ok_or_else(|| "this token is incomplete or damaged: copy it again".to_owned())
    }
}
