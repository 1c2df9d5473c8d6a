//! Commands for settings.

use pando_proto::Epoch;

use super::{Applied, CHANGED, UNCHANGED};
use crate::command::{CommandError, ForgetLongerLease, SetSetting};
use crate::features::Feature;
use crate::map::{ClusterMap, PreviousLeaseLength};
use crate::settings;

pub(super) fn set(map: &mut ClusterMap, command: &SetSetting) -> Applied {
    let definition = settings::find(&command.name).ok_or_else(|| {
        let names: Vec<&str> = settings::ALL.iter().map(|definition| definition.name).collect();
        let shown: String = command.name.chars().take(64).collect();
        CommandError::Unknown(format!("setting `{shown}`; there are {}", names.join(", ")))
    })?;
    let needed = match definition.name {
        settings::ACL => Some(Feature::Acls),
        name => settings::USER_LIMITS.contains(&name).then_some(Feature::UserLimits),
    };
    if needed.is_some_and(|feature| !map.supports(feature)) {
        return Err(CommandError::Invalid(format!("older daemons do not know {}: update all first", definition.name)));
    }
    let Some(value) = definition.parse(command.value.trim()) else {
        let (name, min, max) = (definition.name, definition.min, definition.max);
        let values = match definition.words {
            [] => format!("a number from {min} to {max}"),
            words => words.join(", "),
        };
        return Err(CommandError::Invalid(format!("{name} takes {values}: {}", definition.help)));
    };
    if command.name == settings::LEASE_MILLIS {
        remember_longer_lease(map, value);
    }
    let value = value.to_string();
    if map.settings.get(&command.name) == Some(&value) {
        return Ok(UNCHANGED);
    }
    map.settings.insert(command.name.clone(), value);
    Ok(CHANGED)
}

/// Remembers the old length when leases get shorter, because daemons still hold longer leases (R13). The length is in
/// the map, because the next leader may be a mon that did not see this change, after a start or a snapshot.
fn remember_longer_lease(map: &mut ClusterMap, lowered_to: u64) {
    let before = map.setting_u64(settings::LEASE_MILLIS);
    if lowered_to < before {
        let millis = map.longer_lease.map_or(before, |longer| longer.millis.max(before));
        map.longer_lease = Some(PreviousLeaseLength { millis, since: map.next_epoch() });
    }
}

/// Forgets the longer lease. A late copy of the command has no effect, because it names another epoch.
pub(super) fn forget_longer_lease(map: &mut ClusterMap, command: ForgetLongerLease) -> Applied {
    if map.longer_lease.is_none_or(|longer| longer.since != Epoch(command.since)) {
        return Ok(UNCHANGED);
    }
    map.longer_lease = None;
    Ok(CHANGED)
}
