//! The protocol, without a cluster. The actions are tested end to end, by AWS's own clients.

mod params;
mod signature;
mod xml;
