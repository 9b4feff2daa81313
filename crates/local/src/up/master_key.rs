//! Encryption at rest in a development cluster: its master key is `DIR/master.key`, or a file of the user's.

use std::path::Path;

use anyhow::Context as _;
use encryption::{KeySource, MasterKeys};
use system::say;

use crate::directory::layout::Layout;
use crate::directory::names::OWN_KEY;
use crate::directory::saved::Saved;

/// Checks the key file that was given or is remembered, and has this process use it. Changes nothing.
pub(crate) fn check(
    given: Option<&Path>,
    layout: &Layout,
    before: Option<&Saved>,
) -> anyhow::Result<()> {
    let remembered = before.and_then(|saved| saved.master_key_file(layout));
    let Some(file) = given.map(Path::to_owned).or(remembered.clone()) else { return Ok(()) };
    let source = KeySource::File(file);
    let ids = source.load()?.ids();
    // Otherwise the wrong file would be remembered in place of the right one.
    if let Some(known) = remembered.and_then(|file| KeySource::File(file).load().ok()) {
        let needed = known.ids();
        if !needed.iter().any(|id| ids.contains(id)) {
            let error = encryption::KeyError::Wrong { needed, configured: ids };
            return Err(error)
                .context(format!("cannot open the cluster in {}", layout.dir.display()));
        }
    }
    encryption::configure(source);
    Ok(())
}

/// Applies the options. Encryption is never turned off, and a missing key is never replaced by a new one.
pub(crate) fn configure(
    given: Option<&Path>,
    layout: &Layout,
    saved: &mut Saved,
) -> anyhow::Result<()> {
    if let Some(file) = given {
        saved.master_key = Some(std::path::absolute(file)?);
    } else if saved.secure && saved.master_key.is_none() {
        let file = layout.dir.join(OWN_KEY);
        if !file.exists() {
            encryption::source::create_file(&file, &MasterKeys::generate())
                .with_context(|| format!("cannot create {}", file.display()))?;
        }
        say(&format!("data is encrypted with the key in {}; backups need it too", file.display()));
        saved.master_key = Some(OWN_KEY.into());
    }
    Ok(())
}
