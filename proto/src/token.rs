//! Signed object tokens, by which an OSD knows the files that a client may use (R76).

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::mds::Placement;
use crate::mon::TokenKey;
use crate::osd::{ObjectId, ObjectToken, WriteLimits};
use crate::{ClientId, Epoch};

/// Size of a key.
pub const KEY_BYTES: usize = 32;

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TokenKey").field("since_epoch", &self.since_epoch).finish_non_exhaustive()
    }
}

impl TokenKey {
    /// Returns the token with the signature for a session.
    pub fn sign(&self, session: ClientId, token: ObjectToken) -> ObjectToken {
        let tag = self.mac(session, &token).finalize().into_bytes();
        let signature = u128::from_be_bytes(*tag.first_chunk().expect("SHA-256 has 32 bytes"));
        ObjectToken { signature_high: (signature >> 64) as u64, signature_low: signature as u64, ..token }
    }

    /// Returns true if this key has signed the token for a session.
    pub fn verify(&self, session: ClientId, token: &ObjectToken) -> bool {
        let signature = u128::from(token.signature_high) << 64 | u128::from(token.signature_low);
        self.mac(session, token).verify_truncated_left(&signature.to_be_bytes()).is_ok()
    }

    fn mac(&self, session: ClientId, token: &ObjectToken) -> Hmac<Sha256> {
        let WriteLimits { pool, generation, object_size, max_size } = token.writes.unwrap_or_default();
        let allows_writes = token.writes.is_some().into();
        let mut mac = Hmac::new_from_slice(&self.secret).expect("HMAC takes keys of any size");
        for field in [token.epoch, session.0, token.ino, allows_writes, pool.into(), generation, object_size, max_size]
        {
            mac.update(&field.to_be_bytes());
        }
        // Other tokens keep the signature that released OSDs expect.
        if let Some(vintage) = token.vintage {
            mac.update(&vintage.to_be_bytes());
        }
        mac
    }
}

impl ObjectToken {
    /// Returns the token of a caller that may use all objects.
    pub fn unsigned(epoch: Epoch) -> Self {
        Self { epoch: epoch.0, ..Self::default() }
    }
}

impl WriteLimits {
    /// Returns the limits of a file with this placement.
    pub fn of(placement: &Placement) -> Self {
        let Placement { pool, generation, object_size, max_size, .. } = *placement;
        Self { pool, generation, object_size, max_size }
    }

    /// Returns true if the first `length` bytes of an object may be changed under this generation.
    pub fn cover(&self, object: ObjectId, generation: u64, length: u64) -> bool {
        let Some(start) = object.index.checked_mul(self.object_size) else { return false };
        let room = self.max_size.saturating_sub(start).min(self.object_size);
        (object.pool, generation) == (self.pool, self.generation) && room > 0 && length <= room
    }
}

impl Placement {
    /// Returns the token for the objects of the file.
    pub fn object_token(&self) -> ObjectToken {
        self.token.unwrap_or(ObjectToken::unsigned(Epoch(self.token_epoch)))
    }

    /// Returns true if the token allows only reads.
    pub fn is_read_only(&self) -> bool {
        self.token.is_some_and(|token| token.writes.is_none())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    const SESSION: ClientId = ClientId(7);
    const LIMITS: WriteLimits = WriteLimits { pool: 2, generation: 4, object_size: 100, max_size: 250 };

    fn key(byte: u8) -> TokenKey {
        TokenKey { secret: vec![byte; KEY_BYTES].into(), since_epoch: 1 }
    }

    fn signed() -> ObjectToken {
        key(171).sign(SESSION, ObjectToken { epoch: 9, ino: 5, writes: Some(LIMITS), ..ObjectToken::default() })
    }

    #[test]
    fn r76_each_changed_field_is_refused() {
        let token = signed();
        assert!(key(171).verify(SESSION, &token));
        assert!(!key(172).verify(SESSION, &token) && !key(171).verify(ClientId(8), &token));
        let with = |writes| ObjectToken { writes: Some(writes), ..token };
        let read_only = key(171).sign(SESSION, ObjectToken { writes: None, ..token });
        for changed in [
            ObjectToken { epoch: 10, ..token },
            ObjectToken { ino: 6, ..token },
            ObjectToken { writes: Some(WriteLimits::default()), ..read_only },
            with(WriteLimits { pool: 3, ..LIMITS }),
            with(WriteLimits { generation: u64::MAX, ..LIMITS }),
            with(WriteLimits { object_size: 1, ..LIMITS }),
            with(WriteLimits { max_size: 251, ..LIMITS }),
        ] {
            assert!(!key(171).verify(SESSION, &changed), "{changed:?}");
        }
    }

    #[test]
    fn i7_limits_cover_only_objects_that_a_purge_deletes() {
        let cover = |pool, index, generation, end| {
            LIMITS.cover(ObjectId { pool, ino: 5, index, vintage: None }, generation, end)
        };
        assert!(cover(2, 0, 4, 100) && cover(2, 2, 4, 50));
        for (pool, index, generation, end) in
            [(2, 0, 4, 101), (2, 2, 4, 51), (2, 3, 4, 0), (2, 1 << 62, 4, 1), (3, 0, 4, 1), (2, 0, u64::MAX, 1)]
        {
            assert!(!cover(pool, index, generation, end), "{pool} {index} {generation} {end}");
        }
    }

    #[test]
    fn a_log_does_not_show_the_key() {
        assert_eq!(format!("{:?}", key(171)), "TokenKey { since_epoch: 1, .. }");
    }

    proptest! {
        #[test]
        fn a_damaged_token_is_refused(changes in prop::collection::vec((any::<usize>(), any::<u8>()), 1..4), cut in 0..4_usize) {
            let mut bytes = signed().encode_to_vec();
            bytes.truncate(bytes.len() - cut);
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            if let Ok(token) = ObjectToken::decode(&bytes[..]) {
                prop_assert_eq!(key(171).verify(SESSION, &token), token == signed());
            }
        }
    }
}
