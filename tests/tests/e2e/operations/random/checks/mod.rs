//! Compares the installation with the model after each command. Only replicas and secondary regions get time to
//! catch up; everything else must be right at the first look.

mod keys;
mod names;
mod regions;
mod servers;
