//! The checksums of damaged data, by which another copy can tell that its own version is the current one (R183).

use bytes::Bytes;

use crate::{Content, ObjectKey, Part, keys};

/// The unit in which file data are lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A page of an object, with the offset of its first byte.
    Page(ObjectKey, u64),
    /// The body of a small file, with its key.
    Body(Bytes),
}

/// The checksum that an engine has stored for a page or a body. Its form is up to the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seal {
    /// The page or the body.
    pub place: Place,
    /// Equal content at the same place has the same value, if it is stored in the same form.
    pub checksum: u32,
}

impl Part {
    /// Returns the content of a range, with the seals of all that is lost in it.
    pub fn sealed(self, content: &impl Content) -> Self {
        let seal = |place| Some(Seal { checksum: content.stored_checksum(&place)?, place });
        Self { seals: self.lost_places().filter_map(seal).collect(), ..self }
    }

    pub(crate) fn lost_places(&self) -> impl Iterator<Item = Place> {
        let lost = self.records.iter().filter(|(key, value)| keys::is_lost_body(key, value));
        let pages = self.objects.iter().flat_map(|it| it.lost_pages.iter().map(|at| Place::Page(it.object, *at)));
        lost.map(|(key, _)| Place::Body(key.clone())).chain(pages)
    }
}
