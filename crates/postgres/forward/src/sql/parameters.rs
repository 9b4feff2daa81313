//! The two settings that control forwarding. The preload library defines them in every server.

/// A setting with a fixed list of values.
#[derive(Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    /// Its values.
    pub values: [&'static str; 3],
    /// Its value when it is not set.
    pub default: &'static str,
}

/// How new the data of a local read must be.
pub const CONSISTENCY: Parameter = Parameter {
    name: "sixfold.consistency",
    values: ["eventual", "session", "global"],
    default: "session",
};

/// Where statements run.
pub const ROUTE: Parameter =
    Parameter { name: "sixfold.route", values: ["auto", "writer", "replica"], default: "auto" };

impl Parameter {
    /// Both settings.
    pub const ALL: [&'static Parameter; 2] = [&CONSISTENCY, &ROUTE];

    /// The setting of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Parameter> {
        Parameter::ALL.into_iter().find(|known| known.name.eq_ignore_ascii_case(name))
    }

    /// The value that this text spells, in any case.
    #[must_use]
    pub fn parse(&self, text: &[u8]) -> Option<&'static str> {
        self.values.into_iter().find(|value| value.as_bytes().eq_ignore_ascii_case(text))
    }

    /// The hint for an invalid value.
    #[must_use]
    pub fn hint(&self) -> String {
        format!("Available values: {}.", self.values.join(", "))
    }
}
