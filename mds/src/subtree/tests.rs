//! Tests of the actor as a whole, and the rig for the tests of its parts.

pub(super) mod rig;
