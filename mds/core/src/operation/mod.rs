//! The things that all operations share.
//!
//! | file | contents |
//! |---|---|
//! | `view` | what an operation reads and stages |
//! | `interrupt`, `outcome` | the reasons for which it stops, and what follows from its result |
//! | `resolve` | paths |
//! | `permission`, `acl` | the rights of a caller |

pub(crate) mod acl;
pub(crate) mod interrupt;
pub(crate) mod outcome;
pub(crate) mod permission;
pub(crate) mod resolve;
pub(crate) mod view;
