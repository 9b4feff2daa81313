//! The value of `--engine`.

use admin::engines::{self, EngineRef};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// Accepts each engine's name and aliases.
pub(crate) fn parser() -> impl TypedValueParser<Value = EngineRef> {
    let values = engines::all().map(|engine| {
        let profile = engine.profile();
        PossibleValue::new(profile.name).aliases(profile.aliases).help(profile.server)
    });
    PossibleValuesParser::new(values).try_map(|name| engines::named(&name).ok_or("unknown engine"))
}
