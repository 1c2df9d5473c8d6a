//! Ports for servers that are configured before they listen, or that start again on the same address.
//!
//! A port that the system has chosen may go to any other socket as soon as it is closed. So these ports are below the
//! range of the system. Test processes share them in blocks: a process owns a block while it has a UDP socket on the
//! first port, so the claim ends with the process.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

const FIRST_PORT: u16 = 10_000;
const BLOCK_PORTS: u16 = 50;
/// Number of blocks. The last one ends below 32768, where the range of the system begins.
const BLOCKS: u16 = 440;

/// Returns a free TCP port of the loopback interface that no other test gets while this process runs.
///
/// # Panics
/// All blocks are in use.
pub fn reserve_port() -> u16 {
    reserve_ports(1)
}

/// Reserves up to 50 consecutive ports as [`reserve_port`] does, and returns the first one.
///
/// # Panics
/// All blocks are in use.
pub fn reserve_ports(count: u16) -> u16 {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    assert!(count <= BLOCK_PORTS, "{count} ports do not fit into a block");
    let mut unused = UNUSED.lock().unwrap();
    if unused.len() < count.into() {
        *unused = claim_block();
    }
    let first = unused.start;
    unused.start += count;
    first
}

/// Claims a block of free ports until the end of this process.
fn claim_block() -> Range<u16> {
    // The search begins at a random block, because clients of a test that has just ended may still call its ports.
    let start = (RandomState::new().hash_one(0) % u64::from(BLOCKS)) as u16;
    for block in (start..BLOCKS).chain(0..start) {
        let first = FIRST_PORT + block * BLOCK_PORTS;
        let Ok(claim) = UdpSocket::bind((Ipv4Addr::LOCALHOST, first)) else { continue };
        let ports = first..first + BLOCK_PORTS;
        if ports.clone().all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()) {
            std::mem::forget(claim);
            return ports;
        }
    }
    panic!("no block of {BLOCK_PORTS} ports is free");
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_given_twice() {
        let firsts = (0..40).map(|_| reserve_ports(3));
        let ports: BTreeSet<u16> = firsts.flat_map(|first| first..first + 3).collect();
        assert_eq!(ports.len(), 120);
    }

    #[test]
    fn a_claimed_block_cannot_be_claimed_again() {
        let ports = claim_block();
        assert!(UdpSocket::bind((Ipv4Addr::LOCALHOST, ports.start)).is_err());
        assert!(TcpListener::bind((Ipv4Addr::LOCALHOST, ports.start)).is_ok());
    }
}
