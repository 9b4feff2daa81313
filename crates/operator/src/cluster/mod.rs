//! One database cluster, whether a resource owns it or the RDS API has made it.
//!
//! Reading order: [`spec`], then [`reconcile`], which calls the others. From the resource to the record: [`owner`], with
//! [`source`], [`import`], [`origin`], [`login`] and [`changes`]. From the record to pods: [`workload`], with [`pods`], [`network`],
//! [`instances`] and [`rollout`]. Back to the resource: [`status`].

mod archiving;
mod changes;
mod import;
mod instances;
mod login;
mod network;
mod origin;
mod owner;
mod pods;
mod reconcile;
mod rollout;
mod source;
mod spec;
mod status;
mod workload;

pub use reconcile::Cluster;
