//! Tokens, and the decision about a join (R185).

use std::collections::BTreeMap;

use pando::for_tests::{
    ClientGrant, Decision, Holder, HostRequest, Join, JoinRequest, JoinedHost, OpenToken, Token, Welcome, decide,
    with_line,
};
use pando_cluster_map::{ClusterMap, FEATURE_LEVEL, Mon, Osd};
use pando_proto::OsdId;
use pando_proto::random::mix;

const NOW: u64 = 1_800_000_000;

fn token(uses: u32) -> OpenToken {
    let signer = "10.0.0.1:7101".parse().unwrap();
    OpenToken { digest: String::new(), expires: NOW + 60, uses, client: None, signer, mons: vec![], joins: vec![] }
}

fn request(name: &str, number: u8, key: &str) -> JoinRequest {
    JoinRequest {
        secret: String::new(),
        is_trial: false,
        now: NOW,
        feature_level: FEATURE_LEVEL,
        name: name.into(),
        host: Some(HostRequest { address: [10, 0, 0, number].into(), ports: vec![], is_member: false }),
        keys: [(Holder::Osd, key.to_owned())].into(),
    }
}

#[test]
fn r185_a_wrong_clock_an_old_program_or_another_role_is_refused() {
    let map = ClusterMap { feature_level: FEATURE_LEVEL, ..ClusterMap::default() };
    let outcome = |token: &OpenToken, request| decide(token, &request, &map, &BTreeMap::new(), NOW);
    let host = request("a", 2, "k");
    assert!(matches!(outcome(&token(1), JoinRequest { now: NOW + 60, ..host.clone() }), Ok(Decision::Host(Some(1)))));
    let of_client = OpenToken { client: Some(ClientGrant { user: "ci".into(), dir: "/".into() }), ..token(1) };
    for (token, request, cause) in [
        (token(1), JoinRequest { now: NOW + 61, ..host.clone() }, "clock says 2027-01-15 08:01:01 UTC"),
        (of_client.clone(), JoinRequest { now: 0, host: None, ..host.clone() }, "clock says 1970"),
        (token(1), JoinRequest { feature_level: FEATURE_LEVEL - 1, ..host.clone() }, "older Pando"),
        (token(1), JoinRequest { host: None, ..host.clone() }, "for a host"),
        (of_client, host.clone(), "for a client"),
        (token(1), request("../a", 2, "k"), "no name for a host"),
    ] {
        let refusal = outcome(&token, request).unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn r185_no_order_of_joins_gives_two_machines_one_name_address_or_mon() {
    let mut repeats = 0;
    for seed in 0..200 {
        let mut map = ClusterMap::default();
        let mut joined = BTreeMap::new();
        let mut tokens = [token(1), token(2), token(5)];
        let mut mons = BTreeMap::new();
        for step in 0..40 {
            let draw = |salt: u64, count: u64| (mix(seed << 16 | step << 4 | salt) % count) as u8;
            let (name, number) = (format!("h{}", draw(0, 5)), draw(1, 5));
            let request = request(&name, number, &format!("{number}{}", draw(2, 2)));
            let address = request.host.as_ref().unwrap().address;
            let token = &mut tokens[usize::from(draw(3, 3))];
            match decide(token, &request, &map, &joined, NOW) {
                Ok(Decision::Host(mon)) => {
                    assert!(map.osds.values().all(|osd| osd.host != name), "seed {seed}: a running host is replaced");
                    let earlier = joined.insert(name.clone(), JoinedHost { address, serials: vec![] });
                    assert!(earlier.is_none_or(|earlier| earlier.address == address), "seed {seed}");
                    assert_eq!(joined.values().filter(|host| host.address == address).count(), 1, "seed {seed}");
                    // The others are interrupted before their daemons start.
                    let starts = draw(4, 2) == 0;
                    if let Some(id) = mon {
                        assert_eq!(*mons.entry(id).or_insert(address), address, "seed {seed}");
                        map.mons.insert(id, Mon { address: format!("{address}:7100"), raft_id: starts.into() });
                    }
                    if starts {
                        let osd = Osd { host: name.clone(), address: format!("{address}:1"), ..Osd::default() };
                        map.osds.insert(OsdId(step as u32), osd);
                    }
                    token.joins.push(Join {
                        name,
                        address: Some(address),
                        keys: request.keys,
                        welcome: Welcome::default(),
                    });
                }
                Ok(Decision::Repeat(_)) => repeats += 1,
                Ok(Decision::Client) => panic!("seed {seed}: a host has become a client"),
                Err(_) => {}
            }
            assert!(token.joins.len() <= token.uses as usize, "seed {seed}");
            assert_eq!(map.mons.len(), joined.len().min(3), "seed {seed}");
        }
    }
    assert!(repeats > 50, "{repeats}");
}

#[test]
fn a_token_survives_a_terminal_and_shows_any_damage() {
    let signer = "[fd00::1]:7101".parse().unwrap();
    let token = Token { is_for_client: true, secret: [7; 16], authority: [9; 32], expires: NOW, signer };
    let text = token.to_string();
    assert_eq!(format!("\u{feff} {}\r\n  {}\r\n", &text[..40], &text[40..]).parse(), Ok(token));
    for at in 0..text.len() {
        let other = if text.as_bytes()[at] == b'A' { "B" } else { "A" };
        let damaged = [&text[..at], other, &text[at + 1..]].concat();
        assert!(damaged.parse::<Token>().is_err() && text[..at].parse::<Token>().is_err(), "{at}");
    }
}

#[test]
fn a_key_takes_the_place_of_its_line_or_example() {
    for (before, after) in [
        ("", "host = 1\n"),
        ("# the host\r\n# host = 0\r\nhostile = 2\r\n", "# the host\nhost = 1\nhostile = 2\n"),
        ("\u{feff}# host = 0\n  host=3 # mine", "# host = 0\nhost = 1\n"),
        ("[peers]\n1 = 'a'\n", "host = 1\n[peers]\n1 = 'a'\n"),
    ] {
        assert_eq!(with_line(before, "host", "host = 1"), after);
    }
}
