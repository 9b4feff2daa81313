//! Integration tests of the segment store, on simulated and real disks.

mod changes;
mod common;
mod crash;
mod damage;
mod encrypted;
mod formats;
mod full;
mod holds;
mod hydrate;
mod image;
mod indexes;
mod layers;
mod limits;
mod long_chains;
mod model;
mod outcomes;
mod real;
mod replaced;
mod reserve;
mod saved;
mod scrub;
mod seed;
mod space;
mod threads;
mod unbuildable;
mod written_once;
