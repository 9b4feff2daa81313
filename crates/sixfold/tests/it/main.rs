//! Tests of commands that need no cluster.

mod verify_redo;
