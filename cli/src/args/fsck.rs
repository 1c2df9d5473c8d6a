//! Arguments of `pando fsck`.

#[derive(clap::Args, Clone, Debug)]
pub struct FsckArgs {
    /// Do not count missing objects as damage, even in files without known holes. A sparse file that was shortened or
    /// often overwritten can look like such a file.
    #[arg(long)]
    pub allow_holes: bool,
    /// Read only the lengths of the contents of small files, not the contents themselves.
    #[arg(long)]
    pub quick: bool,
}
