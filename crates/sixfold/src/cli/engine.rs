//! The value of `--engine`.

use admin::engines::{self, EngineRef};
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

/// Accepts each engine's name and aliases.
pub(crate) fn parser() -> impl TypedValueParser<Value = EngineRef> {
    let values = engines::all().flat_map(|engine| {
        let profile = engine.profile();
        // An alias that is the server's own name is shown too.
        let is_server = |alias: &&&str| alias.eq_ignore_ascii_case(profile.server);
        let hidden = profile.aliases.iter().filter(|alias| !is_server(alias));
        let shown = profile
            .aliases
            .iter()
            .filter(is_server)
            .map(|alias| PossibleValue::new(alias).help(profile.server));
        std::iter::once(PossibleValue::new(profile.name).aliases(hidden).help(profile.summary))
            .chain(shown)
    });
    PossibleValuesParser::new(values).try_map(|name| engines::named(&name).ok_or("unknown engine"))
}
