//! Tests of the decisions of the sweep.
