//! Encryption at rest: volume keys, master keys and sealed blocks.
