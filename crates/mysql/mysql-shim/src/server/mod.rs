//! What the library knows of MariaDB's inside: exported `symbols`, system `variables`, statement `commands`,
//! open `tables`, time `zones`, built-in `plugins`, the `accounts` of sessions and the `rows` of results. It changes data and function pointers, never code (rule M16).

pub mod accounts;
pub mod commands;
pub mod methods;
pub mod plugins;
pub mod rows;
pub mod symbols;
pub mod tables;
pub mod variables;
pub mod zones;
