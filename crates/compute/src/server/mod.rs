//! The PostgreSQL server as a child process: its settings, directories, start, health and end.

pub mod attachment;
pub mod directories;
pub mod files;
pub mod health;
mod preload;
pub mod process;
pub mod settings;
pub mod worker;
