//! The programs whose removals a mount and a restore treat specially (R116).

/// Programs that remove the names that their user, or another program, gives them.
pub const REMOVAL_PROGRAMS: [&str; 3] = ["rm", "rmdir", "unlink"];
/// Programs that remove many names for their user, or start a removal program for them. They need none of these names.
pub const DRIVER_PROGRAMS: [&str; 5] = ["find", "xargs", "parallel", "fd", "fdfind"];
