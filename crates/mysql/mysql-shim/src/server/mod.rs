//! What the library knows of MariaDB's inside: exported `symbols`, system `variables`, statement `commands` and
//! built-in `plugins`. It changes data and function pointers, never code (rule M16).

pub mod commands;
pub mod plugins;
pub mod symbols;
pub mod variables;
