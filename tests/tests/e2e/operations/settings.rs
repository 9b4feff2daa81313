//! Every server of a volume runs with one effective configuration.
