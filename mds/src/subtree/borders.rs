//! Changes of the borders, and operations across them.
//!
//! | module | contents |
//! |---|---|
//! | `freezer` | a part: the freeze for a split, merge or move (R11, R12) |
//! | `transactions` | a part: operations that concern several subtrees (R18) |
//! | `resolve_directory`, `cache_copy` | the directory for a split; the copy of the cache for a move |
//! | `splitter`, `merging`, `routes`, `raise_routes` | tasks that operations may wait for |

pub(super) mod cache_copy;
pub(super) mod freezer;
pub(super) mod merging;
pub(super) mod raise_routes;
pub(super) mod resolve_directory;
pub(super) mod routes;
pub(super) mod splitter;
pub(super) mod transactions;
