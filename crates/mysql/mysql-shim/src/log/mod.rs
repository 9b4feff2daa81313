//! Writes to InnoDB's log. They go to the daemon and never to a file, which the server reads only when it starts.

pub mod capture;
pub mod mariadb;
pub mod mysql;
