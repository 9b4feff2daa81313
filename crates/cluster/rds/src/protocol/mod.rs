//! AWS's query protocol: form-encoded requests, Signature Version 4 and XML responses. No I/O and no clock.

pub mod error;
pub mod params;
pub mod signature;
pub mod xml;
