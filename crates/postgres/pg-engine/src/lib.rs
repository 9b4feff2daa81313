//! PostgreSQL behind the engine interface.
