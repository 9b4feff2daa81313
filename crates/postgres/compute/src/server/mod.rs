//! The PostgreSQL server as a child process: its settings, directories, start, health and end.

pub mod attachment;
pub(crate) mod certificate;
pub mod directories;
mod elf;
pub mod files;
pub mod health;
mod imports;
pub mod operator_files;
mod preload;
pub mod process;
pub mod programs;
pub mod reset;
pub mod settings;
mod shared_memory;
pub mod worker;
