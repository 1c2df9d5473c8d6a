//! The checks of a client's request for an object: its session (R73), and its token (R76).

use std::time::Duration;

use pando_cluster_map::ClusterMap;
use pando_mon_client::MapWatch;
use pando_proto::access::Principal;
use pando_proto::osd::{ObjectId, ObjectToken};
use pando_proto::{ClientId, Epoch, Error, Reason, Result};

/// Longest wait for the map that has the session and the key of a request.
pub(super) const MAP_WAIT: Duration = Duration::from_secs(5);

/// The effect of a request on its object.
#[derive(Clone, Copy)]
pub(super) enum Use {
    Read,
    /// The request changes bytes among the first `length` ones, under a generation of the file.
    Write {
        generation: u64,
        length: u64,
    },
    /// The mutation only uses up its number (R22).
    Cancel,
}

/// The claims in a request of a client.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub object: ObjectId,
    pub session: ClientId,
    pub token: Option<ObjectToken>,
    pub map_epoch: Epoch,
    pub usage: Use,
}

/// The decision about a request that may go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The caller may use all objects.
    Everything,
    /// The token covers the request.
    File,
    /// The token of a mutation is older than the key of the map with this epoch. The placement group refuses the
    /// mutation by that map, unless it has applied a copy: only it knows that (R54).
    Expired(Epoch),
}

impl Claim {
    /// Checks the request of a client, by a map that is new enough for it.
    pub async fn check(&self, maps: &MapWatch, caller: &Principal) -> Result<Admission> {
        let mut map = maps.current();
        let is_limited = |map: &ClusterMap| map.limits_of(caller.session_identity()).is_some();
        if !is_limited(&map) && matches!(self.usage, Use::Read) {
            return Ok(Admission::Everything);
        }
        if is_limited(&map) || self.session.0 >= map.next_client_id {
            let epoch = self.map_epoch.max(Epoch(self.token.map_or(0, |token| token.epoch)));
            map = maps.wait_for(epoch, MAP_WAIT).await?;
        }
        // Such a session could begin before the placement group looks at the request.
        if self.session.0 >= map.next_client_id {
            return Err(Error::not_permitted(format!("the request names no session of {}", caller.name)));
        }
        map.check_owner(self.session, Some(caller))?;
        if is_limited(&map) { self.check_token(&map, caller) } else { Ok(Admission::Everything) }
    }

    fn check_token(&self, map: &ClusterMap, caller: &Principal) -> Result<Admission> {
        let refuse = |cause: &str| {
            let error = Error::not_permitted(format!("{} may not use this object: {cause}", caller.name));
            pando_rpc::audit::log_refusal(&caller.name, self.session.0, &error);
            error
        };
        let token = match (self.usage, self.token) {
            (Use::Cancel, _) => return Ok(Admission::File),
            (_, Some(token)) => token,
            (_, None) => return Err(refuse("the request has no token; update the client")),
        };
        if !map.session_is_live(self.session) {
            return Err(Error::new(Reason::StaleSession, format!("session {} was closed or evicted", self.session)));
        }
        let no_key = || Error::new(Reason::Unavailable, "the mons have not made a key for tokens yet: try again");
        let key = map.token_key.as_ref().ok_or_else(no_key)?;
        match self.usage {
            Use::Read if Epoch(token.epoch) < map.oldest_token() => {
                let message = "the token has expired: fetch the layout of the file again";
                Err(Error::new(Reason::StaleEpoch, message).with_epoch(map.oldest_token().0))
            }
            _ if token.epoch < key.since_epoch => Ok(Admission::Expired(map.epoch)),
            _ if (token.ino, token.vintage) != (self.object.ino, self.object.vintage)
                || !key.verify(self.session, &token) =>
            {
                Err(refuse("no rank has signed the token for this file and session; update the client"))
            }
            Use::Write { generation, length }
                if !token.writes.is_some_and(|limits| limits.cover(self.object, generation, length)) =>
            {
                Err(refuse("the token does not allow this write"))
            }
            _ => Ok(Admission::File),
        }
    }
}
