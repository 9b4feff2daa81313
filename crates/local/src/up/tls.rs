//! Turns TLS on in a development cluster, with a CA in `DIR/tls`.

use anyhow::ensure;
use installation::host::identity::{act_as, ensure_identity};
use system::say;
use tls::{Authority, Mode};

use super::options::UpOptions;
use crate::directory::layout::Layout;
use crate::directory::saved::Saved;

/// Applies the options. A new cluster has TLS; one from an earlier release stays as it is.
pub(crate) fn configure(
    options: &UpOptions,
    layout: &Layout,
    saved: &mut Saved,
    is_new: bool,
) -> anyhow::Result<()> {
    saved.secure |= options.secure;
    ensure!(
        !saved.secure || options.tls != Some(false),
        "a cluster that was started with --secure cannot turn TLS off; choose another --dir"
    );
    saved.tls = saved.secure || options.tls.unwrap_or(saved.tls || is_new);
    if !saved.tls {
        say("warning: TLS between this cluster's processes is off; turn it on with --tls on");
        return Ok(());
    }
    let dir = layout.tls();
    let authority = match Authority::exists(&dir) {
        true => Authority::open(&dir)?,
        false => Authority::create(&dir, None)?,
    };
    authority.set_mode(if saved.secure { Mode::Require } else { Mode::Development })?;
    act_as(&ensure_identity(&dir, "admin", None)?)
}
