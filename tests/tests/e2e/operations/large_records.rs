//! WAL records up to PostgreSQL's own maximum.
