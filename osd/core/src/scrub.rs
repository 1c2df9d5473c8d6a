//! Comparison of the copies of a page, and the choice of a good one (R65).

use std::collections::BTreeSet;

use pando_proto::mon::DamageCause;

use crate::message::{Cursor, ObjectCopy, Page, PageRange, Part};

/// Result of one step of a scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubOutcome {
    /// The step has to be repeated later, because the copies were not ready or have changed.
    Busy,
    /// All copies have read a page.
    Checked {
        /// The start of the next page.
        next: Cursor,
        /// The size of the page.
        bytes: u64,
        /// The ranges that may be damaged, or may differ.
        suspects: Vec<PageRange>,
    },
    /// The range is good everywhere now. So many copies were not.
    Repaired(u64),
    /// The range stays as it is. For a step that only checks, no copy could even find the end of the page.
    Damaged(DamageCause),
}

/// A page as one copy has it; `None` if it is unreadable.
pub(crate) type Answer = Option<Page>;

fn intact(answer: &Answer) -> Option<&Page> {
    answer.as_ref().filter(|page| !page.is_damaged)
}

fn are_equal(left: &Page, right: &Page) -> bool {
    left.range == right.range && left.digest == right.digest
}

/// Judges the answers to a check. If a write has changed the page meanwhile, differences mean nothing.
pub(crate) fn judge(answers: &[Answer], may_differ: bool) -> ScrubOutcome {
    let pages = || answers.iter().flatten();
    // No copy may have skipped anything.
    let Some(shortest) = pages().min_by_key(|page| page.range.next()) else {
        return ScrubOutcome::Damaged(DamageCause::NoGoodCopy);
    };
    let is_fine = |answer| intact(answer).is_some_and(|page| may_differ || are_equal(page, shortest));
    let next = shortest.range.next();
    let suspects = match shortest.range {
        _ if answers.iter().all(is_fine) => Vec::new(),
        PageRange::Records { .. } => {
            // Each body is repaired alone, because no copy may have the whole range intact.
            let lost = pages().flat_map(|page| &page.lost_bodies).filter(|key| shortest.range.contains_record(key));
            let mut suspects = Vec::from_iter(BTreeSet::from_iter(lost).into_iter().cloned().map(PageRange::of_record));
            let is_explained = |answer: &Answer| answer.as_ref().is_some_and(|page| !page.lost_bodies.is_empty());
            let others = Vec::from_iter(answers.iter().filter(|answer| !is_explained(answer)).map(intact));
            let agree = |page: &Option<&Page>| {
                page.zip(others[0]).is_some_and(|(it, first)| may_differ || are_equal(it, first))
            };
            if !others.iter().all(agree) {
                suspects.push(shortest.range.clone());
            }
            suspects
        }
        PageRange::Objects { through, .. } => {
            let objects: BTreeSet<_> = pages().flat_map(|page| &page.objects).copied().collect();
            let is_within = |object: &_| through.is_none_or(|through| *object <= through);
            objects.into_iter().filter(is_within).map(PageRange::of_object).collect()
        }
    };
    ScrubOutcome::Checked { next, bytes: shortest.bytes, suspects }
}

/// Returns whether a copy is readable, and has other content than the good page.
pub(crate) fn is_outvoted(answer: &Answer, good: &Page) -> bool {
    intact(answer).is_some_and(|page| !are_equal(page, good))
}

/// Returns the page that more than half of the readable copies have, and the number of copies that lack it.
pub(crate) fn choose_good(answers: &[Answer]) -> Result<(&Page, u64), DamageCause> {
    let readable = || answers.iter().filter_map(intact);
    let votes = |page: &Page| readable().filter(|other| are_equal(page, other)).count();
    let best = readable().max_by_key(|page| votes(page)).ok_or(DamageCause::NoGoodCopy)?;
    // An unreadable object is better than none, which would read as zeros.
    let deletes = matches!(best.range, PageRange::Objects { .. }) && best.objects.is_empty();
    if votes(best) * 2 <= if deletes { answers.len() } else { readable().count() } {
        return Err(DamageCause::CopiesDiffer);
    }
    Ok((best, (answers.len() - votes(best)) as u64))
}

/// Returns the content of a range with one object, from copies that are damaged in different pages (R183).
pub(crate) fn combine(range: &PageRange, answers: &[Answer]) -> Option<Part> {
    let parts = answers.iter().flatten().filter_map(|page| page.part.as_ref()).filter(|part| part.range == *range);
    let copies = parts.map(|part| part.objects.as_array().map(|[copy]| copy)).collect::<Option<Vec<_>>>()?;
    Some(Part { objects: vec![ObjectCopy::combine(&copies)?], ..Part::empty(range.clone()) })
}

#[cfg(test)]
mod tests {
    use pando_proto::Ino;

    use super::*;
    use crate::ObjectKey;

    fn object(index: u64) -> ObjectKey {
        ObjectKey { ino: Ino(7), index }
    }

    fn page(digest: &'static str, objects: &[u64]) -> Answer {
        let objects: Vec<_> = objects.iter().copied().map(object).collect();
        let range = PageRange::Objects { after: None, through: objects.last().copied() };
        let is_damaged = digest == "damaged";
        Some(Page { range, digest: digest.into(), objects, is_damaged, lost_bodies: Vec::new(), bytes: 9, part: None })
    }

    fn checked(last: u64, suspects: &[u64]) -> ScrubOutcome {
        let suspects = suspects.iter().map(|index| PageRange::of_object(object(*index))).collect();
        ScrubOutcome::Checked { next: Cursor::Objects(Some(object(last))), bytes: 9, suspects }
    }

    #[test]
    fn r65_damage_counts_always_and_a_difference_only_without_a_write() {
        let good = page("a", &[0, 2]);
        assert_eq!(judge(&[good.clone(), good.clone()], false), checked(2, &[]));
        let other = page("b", &[0, 1, 3]);
        assert_eq!(judge(&[other.clone(), good.clone()], false), checked(2, &[0, 1, 2]));
        assert_eq!(judge(&[other, good.clone()], true), checked(2, &[]));
        assert_eq!(judge(&[page("damaged", &[0, 2])], true), checked(2, &[0, 2]));
        assert_eq!(judge(&[None, good], true), checked(2, &[0, 2]));
        assert_eq!(judge(&[None], false), ScrubOutcome::Damaged(DamageCause::NoGoodCopy));
    }

    #[test]
    fn r65_only_a_majority_of_the_readable_copies_replaces_the_others() {
        let choose = |answers: &[Answer]| choose_good(answers).map(|(page, bad)| (page.digest.clone(), bad));
        let [a, b] = ["a", "b"].map(|digest| page(digest, &[0]));
        assert_eq!(choose(&[a.clone(), b.clone(), b.clone()]), Ok(("b".into(), 1)));
        assert_eq!(choose(&[None, page("damaged", &[0]), a.clone()]), Ok(("a".into(), 2)));
        assert_eq!(choose(&[a, b, None]), Err(DamageCause::CopiesDiffer));
        assert_eq!(choose(&[page("damaged", &[0]), page("none", &[])]), Err(DamageCause::CopiesDiffer));
        assert_eq!(choose(&[None, None]), Err(DamageCause::NoGoodCopy));
    }
}
