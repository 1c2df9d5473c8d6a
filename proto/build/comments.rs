//! The comments that reflection shows. Users do not know the numbers of the protocol rules, so those are left out.

use prost_types::FileDescriptorSet;

/// Removes citations such as `(R11)` and `(R96, R97)` from all comments.
pub fn remove_rule_numbers(descriptors: &mut FileDescriptorSet) {
    let places =
        descriptors.file.iter_mut().flat_map(|file| &mut file.source_code_info).flat_map(|it| &mut it.location);
    for place in places {
        let attached = place.leading_comments.iter_mut().chain(&mut place.trailing_comments);
        for comment in attached.chain(&mut place.leading_detached_comments) {
            *comment = without_citations(comment);
        }
    }
}

fn without_citations(comment: &str) -> String {
    let mut kept = String::new();
    for piece in comment.split_inclusive(')') {
        match piece.rsplit_once('(') {
            Some((before, inside)) if is_citation(inside) => kept.push_str(before.trim_end()),
            _ => kept.push_str(piece),
        }
    }
    kept
}

fn is_citation(text: &str) -> bool {
    let is_rule = |word: &str| word.strip_prefix(['R', 'I']).is_some_and(|number| number.parse::<u32>().is_ok());
    let mut words = text.split([',', ')', ' ', '\n']).filter(|word| !["", "to", "and"].contains(word)).peekable();
    words.peek().is_some() && words.all(is_rule)
}
