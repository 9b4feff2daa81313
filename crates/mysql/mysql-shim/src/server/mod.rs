//! What the library knows of MariaDB's inside: exported `symbols`, system `variables`, statement `commands`,
//! open `tables`, time `zones` and built-in `plugins`. It changes data and function pointers, never code (rule M16).

pub mod commands;
pub mod plugins;
pub mod symbols;
pub mod tables;
pub mod variables;
pub mod zones;
