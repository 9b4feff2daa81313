//! Planned operations check first, stop the writer cleanly, and verify their effect.
