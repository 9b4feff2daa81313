//! Writing files and directories so that they survive a loss of power. See the README for the rules.

mod directories;
mod error;
mod files;

pub use directories::{
    create_dir_all, create_dir_all_with, remove_file, rename, sync_dir, sync_file_system, sync_name,
};
pub use error::Error;
pub use files::{Access, create_new, replace, replace_as, replace_in, replace_via, replace_with};
