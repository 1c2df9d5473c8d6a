//! The steps that read a range. They take no lock.

use std::ops::Range;

use bytes::Bytes;

use crate::content::{Content, PackId};
use crate::directory::Directory;
use crate::pack::{Found, Pack};

/// The pack that a read has looked for last.
type LastPack = Option<(PackId, Option<Pack>)>;

/// Reads a range, if the cache has all its chunks.
pub(crate) fn read_range(
    directory: &Directory,
    last: &mut LastPack,
    content: &Content,
    range: &Range<u64>,
) -> std::io::Result<Option<Bytes>> {
    let whole = content.whole_chunks(range);
    let mut data = Vec::new();
    let mut is_use_noted = false;
    for chunk in content.chunks(range) {
        let (id, _) = chunk.place();
        if last.as_ref().is_none_or(|(known, _)| *known != id) {
            *last = Some((id, Pack::open(directory, id)?));
            is_use_noted = false;
        }
        let Some((_, Some(pack))) = last else { return Ok(None) };
        let at = data.len();
        data.reserve_exact((whole.end - whole.start) as usize - at);
        data.resize(at + chunk.length(), 0);
        match pack.read(&chunk, &mut data[at..])? {
            Found::Whole if std::mem::replace(&mut is_use_noted, true) => {}
            Found::Whole => pack.note_use(),
            Found::Absent => return Ok(None),
            Found::Damaged => return Err(std::io::Error::other(format!("a record in {} is damaged", id.name()))),
        }
    }
    Ok(Some(Bytes::from(data).slice((range.start - whole.start) as usize..(range.end - whole.start) as usize)))
}
