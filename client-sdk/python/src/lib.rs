//! The module `pandofs._native`: blocking calls of the SDK for Python. The package `pandofs` is the public interface.
//!
//! | file | contents |
//! |---|---|
//! | `worker.rs` | the thread that runs all calls; signals; `fork` |
//! | `sockets.rs` | the connections, which a child process has to close |
//! | `connection.rs` | the class `Connection`, with one method for each call |
//! | `files.rs`, `listing.rs` | the work of the calls on contents, and on directories |
//! | `writer.rs` | the class `Writer`: a large file that is written in pieces |
//! | `convert.rs` | errors and attributes as Python objects |
//!
//! `pandofs/_native.pyi` has the signatures for type checkers.

mod connection;
mod convert;
mod files;
mod listing;
mod sockets;
mod worker;
mod writer;

use pyo3::prelude::*;

// `worker.rs` relies on the GIL.
#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<connection::Source>()?;
    module.add_class::<writer::Writer>()?;
    module.add_function(wrap_pyfunction!(connection::choose_cluster, module)?)?;
    module.add_function(wrap_pyfunction!(writer::without_zeros, module)?)?;
    module.add_function(wrap_pyfunction!(worker::before_fork, module)?)?;
    module.add_function(wrap_pyfunction!(worker::after_fork_in_parent, module)?)?;
    module.add_function(wrap_pyfunction!(worker::after_fork_in_child, module)?)
}
