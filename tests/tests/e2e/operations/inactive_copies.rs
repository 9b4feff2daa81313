//! A copy of a database runs no background work until it is activated.
