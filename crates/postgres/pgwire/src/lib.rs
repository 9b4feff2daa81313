//! PostgreSQL's client protocol, as far as whoever passes it on must know it. Pure: bytes in, values out.
//!
//! Reading order: [`startup`] (a client's first packets), [`messages`] (what a server says),
//! [`frames`] (whole messages), [`replies`] (answering in a server's place), [`routed`] (between a router and the preload library),
//! [`report`] (from the preload library to write forwarding).

pub mod frames;
pub mod messages;
pub mod replies;
pub mod report;
pub mod routed;
pub mod startup;
