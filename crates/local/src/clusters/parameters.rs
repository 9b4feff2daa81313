//! The `--set` options of `dev up` as a cluster's parameters.

use control::is_parameter;
use registry::Parameters;

use crate::directory::saved::Saved;

/// All that were ever given and that a cluster can have. The others go to the daemons directly.
pub(crate) fn all(saved: &Saved) -> Parameters {
    let mut all = saved.settings.clone();
    all.retain(|name, value| is_parameter(name, value));
    all
}
