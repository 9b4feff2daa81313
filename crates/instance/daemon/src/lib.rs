//! What the daemons of all engines share: roles, heartbeats, relays and the life of an instance.
