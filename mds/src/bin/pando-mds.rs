//! The `pando-mds` daemon.

use clap::Parser as _;

/// Each request needs many small buffers, which other threads free. glibc's allocator needs much more time for them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    pando_mds::program::run(pando_mds::program::Flags::parse())
}
