//! Signed tickets, by which a browser proves an identity to the console (R77).

use std::time::Duration;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::access::Identity;
use crate::mon::TokenKey;

/// Longest time for which a ticket is valid.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(12 * 3600);

impl TokenKey {
    /// Returns a ticket that ends at `holder.expires`. A URL can contain it without escapes.
    pub fn issue_ticket(&self, holder: &Identity) -> String {
        let claim = format!("{}~{}~{}", holder.name, holder.serial, holder.expires);
        let tag = self.ticket_mac(&claim).finalize().into_bytes();
        format!("{claim}~{:032x}", u128::from_be_bytes(*tag.first_chunk().expect("SHA-256 has 32 bytes")))
    }

    /// Returns the holder of a ticket that this key has signed, and that is valid at `now` (seconds since the Unix epoch).
    pub fn verify_ticket(&self, ticket: &str, now: u64) -> Option<Identity> {
        let (claim, signature) = ticket.rsplit_once('~')?;
        let signature = u128::from_str_radix(signature, 16).ok()?;
        self.ticket_mac(claim).verify_truncated_left(&signature.to_be_bytes()).ok()?;
        let [name, serial, expires] = claim.split('~').collect::<Vec<_>>()[..] else { return None };
        let expires = expires.parse().ok().filter(|expires| now <= *expires)?;
        Some(Identity { name: name.to_owned(), serial: serial.to_owned(), expires, due: 0 })
    }

    fn ticket_mac(&self, claim: &str) -> Hmac<Sha256> {
        // Tickets have a key of their own, so that the signature of an object token is never that of a ticket.
        let key = [&self.secret[..], b"console ticket"].concat();
        Hmac::new_from_slice(&key).expect("HMAC takes keys of any size").chain_update(claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn r77_a_ticket_counts_only_unchanged_in_time_and_under_its_key() {
        let key = |byte| TokenKey { secret: vec![byte; 32].into(), since_epoch: 1 };
        let holder = Identity { name: "watcher".into(), serial: "1f".into(), expires: 100, due: 0 };
        let ticket = key(1).issue_ticket(&holder);
        assert_eq!(key(1).verify_ticket(&ticket, 100), Some(holder));
        assert_eq!(key(1).verify_ticket(&ticket, 101), None);
        assert_eq!(key(2).verify_ticket(&ticket, 0), None);
        for (part, changed) in [("watcher", "admin.root"), ("~1f~", "~2f~"), ("~100~", "~900~")] {
            assert_eq!(key(1).verify_ticket(&ticket.replace(part, changed), 0), None);
        }
        for length in 0..ticket.len() {
            assert_eq!(key(1).verify_ticket(&ticket[..length], 0), None);
        }
    }
}
