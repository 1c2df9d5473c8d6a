//! The first names in a range of the content, so that a range of any size can be deleted in steps (R85).

use crate::{Change, ObjectKey, PageRange, Part};

/// The first part of a range. One commit can delete all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// The part. It is the whole range if that has few names.
    pub range: PageRange,
    /// The objects in the part, including tombstones.
    pub objects: Vec<ObjectKey>,
}

impl Names {
    /// Returns the changes that delete the part.
    pub fn deletion(&self) -> Vec<Change> {
        match self.range.clone() {
            PageRange::Records { start, end } => vec![Change::DeleteRange { start, end }],
            PageRange::Objects { .. } => self.objects.iter().map(|object| Change::Forget { object: *object }).collect(),
        }
    }

    /// Returns the rest of the range of which this is the first part, if there is a rest.
    pub fn rest_of(&self, whole: &PageRange) -> Option<PageRange> {
        match (self.range.clone(), whole.clone()) {
            (PageRange::Records { end: start, .. }, PageRange::Records { end, .. }) if start != end => {
                Some(PageRange::Records { start, end })
            }
            (PageRange::Objects { through: after, .. }, PageRange::Objects { through, .. }) if after != through => {
                Some(PageRange::Objects { after, through })
            }
            _ => None,
        }
    }
}

impl Part {
    /// Splits off the content of the first part of the range. The rest of the range stays.
    pub(crate) fn take_first(&mut self, first: &Names) -> Self {
        let range = first.range.clone();
        let records = self.records.extract_if(.., |(key, _)| range.contains_record(key)).collect();
        let objects = self.objects.extract_if(.., |copy| range.contains_object(copy.object)).collect();
        let seals = self.seals.extract_if(.., |seal| range.contains(&seal.place)).collect();
        if let Some(rest) = first.rest_of(&self.range) {
            self.range = rest;
        }
        Self { range, records, objects, seals }
    }
}
