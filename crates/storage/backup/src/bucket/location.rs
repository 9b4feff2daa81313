//! Where a backup is: `s3://BUCKET/PREFIX`, `file:///PATH`, or a plain path.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

/// See the module's description. It parses back from what it prints, in any working directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// A prefix in an S3 bucket.
    S3 {
        /// The bucket.
        bucket: String,
        /// Without slashes at its ends; may be empty.
        prefix: String,
    },
    /// An absolute path.
    Directory(PathBuf),
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Location, String> {
        let invalid = |why: &str| {
            format!(
                "`{text}` is not a backup location: {why}; use s3://BUCKET/PREFIX or file:///PATH"
            )
        };
        let (scheme, rest) = text.split_once("://").unwrap_or(("file", text));
        match scheme.to_ascii_lowercase().as_str() {
            "s3" => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
                if bucket.is_empty() || !bucket.chars().all(allowed) {
                    return Err(invalid("the bucket's name is not valid"));
                }
                let prefix = object_store::path::Path::parse(prefix.trim_matches('/'))
                    .map_err(|error| invalid(&error.to_string()))?;
                Ok(Location::S3 { bucket: bucket.to_owned(), prefix: prefix.to_string() })
            }
            "file" => {
                let path = rest.strip_prefix("localhost").filter(|path| path.starts_with('/'));
                let path = path.filter(|_| text != rest).unwrap_or(rest);
                let path = std::path::absolute(path).map_err(|_| invalid("the path is empty"))?;
                path.to_str().ok_or_else(|| invalid("the path is not UTF-8"))?;
                Ok(Location::Directory(path.components().collect()))
            }
            _ => Err(invalid("this kind of store is not supported")),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Location::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
            Location::Directory(path) => write!(f, "file://{}", path.display()),
        }
    }
}
