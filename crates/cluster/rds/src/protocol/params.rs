//! A request's parameters. Dotted names form a tree: `Tags.Tag.1.Key` is the field `Key` of the first item of the
//! list `Tags`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use input::abbreviate;
use percent_encoding::percent_decode;

use super::error::{Error, Result, require};
use crate::Time;

const PARAMETERS_MAX: usize = 1000;
const DEPTH_MAX: usize = 8;
const VALUE_BYTES_MAX: usize = 4096;

/// The parameters of a request, or one of their structures or values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Params {
    value: Option<String>,
    fields: BTreeMap<String, Params>,
}

/// The names and values of a query string or a form, in order.
///
/// # Errors
/// When there are too many, or one is not UTF-8.
pub fn pairs(form: &[u8]) -> Result<Vec<(String, String)>> {
    let decode = |bytes: &[u8]| {
        let bytes: Vec<u8> = bytes.iter().map(|&b| if b == b'+' { b' ' } else { b }).collect();
        String::from_utf8(percent_decode(&bytes).collect())
            .map_err(|_| malformed("a parameter is not UTF-8"))
    };
    let mut pairs = Vec::new();
    for pair in form.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty()) {
        require(pairs.len() < PARAMETERS_MAX, || {
            malformed(&format!("a request may have at most {PARAMETERS_MAX} parameters"))
        })?;
        let mut parts = pair.splitn(2, |&byte| byte == b'=');
        let (name, value) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        pairs.push((decode(name)?, decode(value)?));
    }
    Ok(pairs)
}

fn malformed(message: &str) -> Error {
    Error::new("MalformedQueryString", message)
}

impl Params {
    /// Builds the tree.
    ///
    /// # Errors
    /// When a name is repeated or nested too deeply, or a value is too long or cannot be returned in XML.
    pub fn new(pairs: impl IntoIterator<Item = (String, String)>) -> Result<Params> {
        let mut root = Params::default();
        for (name, value) in pairs {
            let refuse = |why: &str| Error::value(format!("{} {why}", abbreviate(&name, 100)));
            require(name.split('.').count() <= DEPTH_MAX, || refuse("is nested too deeply"))?;
            require(value.len() <= VALUE_BYTES_MAX, || {
                refuse(&format!("is longer than {VALUE_BYTES_MAX} bytes"))
            })?;
            require(value.chars().all(super::xml::is_allowed), || {
                refuse("contains a control character")
            })?;
            let parts = name.split('.');
            let node =
                parts.fold(&mut root, |node, part| node.fields.entry(part.into()).or_default());
            require(node.value.replace(value).is_none(), || refuse("is given twice"))?;
        }
        Ok(root)
    }

    /// Its fields, by name.
    pub fn fields(&self) -> impl Iterator<Item = (&str, &Params)> {
        self.fields.iter().map(|(name, field)| (name.as_str(), field))
    }

    /// One field, of any kind.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&Params> {
        self.fields.get(name)
    }

    /// Its own text, unless it is a list or a structure.
    #[must_use]
    pub fn value(&self) -> Option<&str> {
        self.value.as_deref().filter(|_| self.fields.is_empty())
    }

    /// A text field; an empty one counts as absent.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.field(name)?.value().filter(|text| !text.is_empty())
    }

    /// A text field that must be there.
    ///
    /// # Errors
    /// When it is not.
    pub fn required(&self, name: &str) -> Result<&str> {
        self.text(name).ok_or_else(|| Error::new("MissingParameter", format!("{name} is required")))
    }

    /// A field in the form that `parse` accepts and `expected` describes.
    ///
    /// # Errors
    /// When it has another form.
    pub fn parsed<T>(
        &self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let wrong = || format!("{name} must be {expected}, not `{}`", abbreviate(text, 100));
        parse(text).map(Some).ok_or_else(|| Error::value(wrong()))
    }

    /// A boolean field.
    ///
    /// # Errors
    /// When it is neither `true` nor `false`.
    pub fn flag(&self, name: &str) -> Result<Option<bool>> {
        self.parsed(name, "true or false", |text| text.to_ascii_lowercase().parse().ok())
    }

    /// Whether a boolean field is there and true.
    ///
    /// # Errors
    /// As [`Params::flag`].
    pub fn is_set(&self, name: &str) -> Result<bool> {
        Ok(self.flag(name)? == Some(true))
    }

    /// An integer field.
    ///
    /// # Errors
    /// When it is outside the range.
    pub fn number<T>(&self, name: &str, range: RangeInclusive<T>) -> Result<Option<T>>
    where
        T: std::str::FromStr + std::fmt::Display + PartialOrd,
    {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.parsed(name, &expected, |text| text.parse().ok().filter(|value| range.contains(value)))
    }

    /// A timestamp field.
    ///
    /// # Errors
    /// When it is not RFC 3339.
    pub fn time(&self, name: &str) -> Result<Option<Time>> {
        self.parsed(name, "a time such as 2026-03-01T14:02:30Z", Time::parse)
    }

    /// The items of a list, in order, whatever the client calls them.
    ///
    /// # Errors
    /// When the field is not a list.
    pub fn list(&self, name: &str) -> Result<Vec<&Params>> {
        let Some(list) = self.field(name) else { return Ok(Vec::new()) };
        let wrong = || Error::value(format!("{name} must be a list, such as {name}.member.1"));
        require(list.value.as_deref().is_none_or(str::is_empty), wrong)?;
        let mut items = BTreeMap::new();
        for kind in list.fields.values() {
            require(kind.value.is_none(), wrong)?;
            for (index, item) in &kind.fields {
                let index: u32 = index.parse().map_err(|_| wrong())?;
                require(items.insert(index, item).is_none(), wrong)?;
            }
        }
        Ok(items.into_values().collect())
    }

    /// A list of texts.
    ///
    /// # Errors
    /// When the field is anything else.
    pub fn texts(&self, name: &str) -> Result<Vec<&str>> {
        let wrong = || Error::value(format!("{name} must be a list of strings"));
        self.list(name)?.into_iter().map(|item| item.value().ok_or_else(wrong)).collect()
    }
}
