//! Integration tests of the control plane.

mod api;
mod bad_requests;
mod engines;
mod global_roles;
