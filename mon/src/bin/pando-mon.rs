//! The `pando-mon` daemon.

use clap::Parser as _;

/// Each request needs many small buffers, which other threads free. glibc's allocator needs much more time for them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    pando_mon::program::run(pando_mon::program::Flags::parse())
}
