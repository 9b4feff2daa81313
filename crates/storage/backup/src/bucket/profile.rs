//! Credentials from a file in the format of `~/.aws/credentials`. It is read for every request, so another program may
//! keep replacing them before they expire.

use std::sync::Arc;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;

use super::{credentials, variables};

/// One profile of such a file.
#[derive(Debug)]
pub(super) struct Profile {
    pub path: String,
    pub name: String,
}

impl Profile {
    /// An error never quotes the file.
    fn read(&self) -> Result<AwsCredential, String> {
        let text = std::fs::read_to_string(&self.path).map_err(|error| error.to_string())?;
        let values = variables::profile(&text, &self.name);
        let get = |name: &str| values.get(name).map(|value| credentials::clean(name, value));
        let need =
            |name| get(name).ok_or_else(|| format!("profile {} has no {name}", self.name))?;
        Ok(AwsCredential {
            key_id: need("aws_access_key_id")?,
            secret_key: need("aws_secret_access_key")?,
            token: get("aws_session_token").transpose()?,
        })
    }
}

#[async_trait::async_trait]
impl CredentialProvider for Profile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read().map(Arc::new).map_err(|why| object_store::Error::Generic {
            store: "S3",
            source: format!("cannot use AWS_SHARED_CREDENTIALS_FILE ({}): {why}", self.path).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_named_profile_counts() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = "[default]\r\naws_access_key_id=a\r\naws_session_token=old\r\n\
                    [ backup ] # ours\nAWS_ACCESS_KEY_ID = b\n#aws_session_token=x\naws_secret_access_key = c=\n";
        std::fs::write(&file, text).expect("written");
        let path = file.path().display().to_string();
        let read = |name: &str| Profile { path: path.clone(), name: name.to_owned() }.read();
        let expected = AwsCredential { key_id: "b".into(), secret_key: "c=".into(), token: None };
        assert_eq!(read("backup"), Ok(expected));
        assert_eq!(read("default"), Err("profile default has no aws_secret_access_key".into()));
    }

    proptest! {
        #![proptest_config(crate::bucket::seeded())]

        #[test]
        fn a_value_is_read_however_the_file_was_saved(
            value in "[!-~]{1,40}", mark in "\u{feff}?", gap in "[ \t]{0,2}", end in "\r?\n", other in "[^\\[]{0,40}",
        ) {
            let text = format!("{mark}[ours]{end}Key{gap}={gap}{value}{gap}{end}[other]{end}key={other}");
            prop_assert_eq!(variables::profile(&text, "ours"), [("key".to_owned(), value.as_str())].into());
        }
    }
}
