//! A read replica: a stock hot standby over the same volume.
//!
//! It has no copy of the data. Pages come from the storage nodes as of where the server has replayed to,
//! never newer; the log comes from the writer, and from the volume when the writer has none (rules D29
//! to D33 of the crate's README).
//!
//! Reading order: [`mod@run`] (its life), `found` (where it starts), [`origin`] (what the writer says of itself), [`view`] (pages as of
//! the replay), [`log`] (when a block may go), [`archive`] (files of the log from the volume), [`requests`]
//! (what the server asks), [`heartbeat`], [`settings`], `activation`, [`lag`] (how far behind it is), [`promote`] (it becomes the writer),
//! `hold` and `spool` (while queries keep it behind), `feed` (following the volume without a writer).

mod activation;
pub mod archive;
mod feed;
mod found;
pub mod heartbeat;
mod hold;
pub mod lag;
pub mod log;
pub mod origin;
pub mod promote;
pub mod requests;
pub mod run;
pub mod settings;
mod spool;
mod upstream;
pub mod view;

#[doc(hidden)]
pub use {heartbeat as pulse, requests as office};
