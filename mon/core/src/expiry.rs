//! The rules by which files expire: their limits, their text, and the places where they act (R164).

use std::time::Duration;

use pando_grammar::{duration, size};
use pando_proto::mds::{AgeRule, Expiry};
use pando_proto::rights::Right;
use pando_proto::{SubtreeId, shown};

use crate::{ClusterMap, mirrors};

/// The longest age in a rule.
pub const MAX_AGE: Duration = Duration::from_secs(36_500 * 86_400);
/// Each client gets all rules with the map, so one directory has only so many ages, and so much text in them.
const MAX_AGES: usize = 32;
const MAX_TEXT_BYTES: usize = 4096;
const MAX_GROUPS: usize = 256;

/// Checks the limits of a rule.
///
/// # Errors
/// The limit that the rule exceeds.
pub fn check(rule: &Expiry) -> Result<(), String> {
    let text_bytes: usize = rule.ages.iter().map(|age| age.id.len() + age.prefix.len()).sum();
    if rule.ages.len() > MAX_AGES || text_bytes > MAX_TEXT_BYTES {
        return Err(format!(
            "a directory has up to {MAX_AGES} ages, whose prefixes and ids have {MAX_TEXT_BYTES} bytes in all: use \
             fewer, or give subdirectories their own rules"
        ));
    }
    if rule.ages.iter().any(|age| age.file_seconds.max(age.upload_seconds) > MAX_AGE.as_secs()) {
        return Err("an age is at most 36,500 days".to_owned());
    }
    if rule.groups.len() > MAX_GROUPS {
        return Err(format!("the user of an expiry rule has up to {MAX_GROUPS} groups: set the rule with fewer"));
    }
    Ok(())
}

/// Returns a rule in words, such as `after 7d; oldest first above 100G`.
pub fn describe(rule: &Expiry) -> String {
    let of_age = |age: &AgeRule| {
        let times = [("after", age.file_seconds), ("uploads after", age.upload_seconds)];
        let set = times.into_iter().filter(|(_, seconds)| *seconds > 0);
        let times = Vec::from_iter(
            set.map(|(words, seconds)| format!("{words} {}", duration::show(Duration::from_secs(seconds)))),
        );
        let prefix = if age.prefix.is_empty() { String::new() } else { format!("{}* ", shown(&age.prefix)) };
        format!("{prefix}{}{}", times.join(", "), if age.is_disabled { " (disabled)" } else { "" })
    };
    let mut parts = Vec::from_iter(rule.ages.iter().map(of_age));
    if rule.max_bytes > 0 {
        parts.push(format!("oldest first above {}", size::show(rule.max_bytes)));
    }
    parts.join("; ")
}

/// Returns the nearest subtree at or above this one that has a rule, and that rule.
pub fn rule_over(map: &ClusterMap, subtree: SubtreeId) -> Option<(SubtreeId, &Expiry)> {
    map.with_ancestors(subtree).find_map(|id| Some((id, map.subtrees.get(&id)?.expiry.as_deref()?)))
}

/// Returns the subtrees below this one that its rule does not enter.
pub fn spared_below(map: &ClusterMap, subtree: SubtreeId) -> Vec<SubtreeId> {
    let has_rule = |id: &SubtreeId| map.subtrees.get(id).is_some_and(|it| it.expiry.is_some());
    let below = map.with_descendants([subtree]).into_iter().filter(|id| *id != subtree);
    below.filter(|id| has_rule(id) || mirrors::is_target(map, *id)).collect()
}

/// Returns true if a subtree is the target of a mirror, or lies in one. A removal there would stop the mirror (R147).
pub fn is_in_mirror(map: &ClusterMap, subtree: SubtreeId) -> bool {
    map.with_ancestors(subtree).any(|id| mirrors::is_target(map, id))
}

/// Returns the cause and the cure, if a rule may remove nothing in a subtree.
pub fn obstacle(map: &ClusterMap, subtree: SubtreeId, rule: &Expiry) -> Option<String> {
    if is_in_mirror(map, subtree) {
        return Some("a mirror writes there, so nothing expires until `pando mirror promote`".to_owned());
    }
    let author = &rule.author;
    let may_write =
        map.access.users.get(author).is_some_and(|user| {
            map.right_of(user, subtree) == Right::Write && user.squash.allows(Some(&rule.caller()))
        });
    if author.is_empty() || may_write && !map.access.revoked_names.contains(author) {
        return None;
    }
    Some(format!(
        "{author} has set the rule, and may not write there any more: set it again, or run `pando expiry rm DIR`"
    ))
}
