//! The interface to a database engine, for everything above the page.
