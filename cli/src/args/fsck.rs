//! Arguments of `pando fsck`.

use std::path::PathBuf;

#[derive(clap::Args, Clone, Debug)]
pub struct FsckArgs {
    /// Do not count missing objects as damage, even after the loss of a disk. Such a check does not end the warning of
    /// `pando health`.
    #[arg(long)]
    pub allow_holes: bool,
    /// Read only the lengths of the contents of small files, not the contents themselves.
    #[arg(long)]
    pub quick: bool,
    /// Print the plan of a repair. Surviving files return to their paths, or go to /lost+found.
    #[arg(long)]
    pub repair: bool,
    /// Carry out the plan, while the cluster works.
    #[arg(long, requires = "repair")]
    pub yes: bool,
    /// Instead of a check, let the lost parts of these files read as zeros. Only the owner of a file may.
    #[arg(long, value_name = "PATH", num_args = 1.., conflicts_with_all = ["repair", "quick", "allow_holes"])]
    pub accept: Vec<PathBuf>,
}
