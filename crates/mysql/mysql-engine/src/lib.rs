//! MariaDB behind the engine interface.
