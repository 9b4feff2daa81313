//! The CAs in a join file, and whether they are still the installation's.

use anyhow::{Context as _, ensure};
use tls::{Authority, Signer, probe};

use super::plan::{CONTROL_PORT, Ca, ETCD_PEER_PORT, Plan};
use crate::commands::services::paths::Paths;

impl Ca {
    pub fn signer(&self) -> anyhow::Result<Signer> {
        Ok(Signer::from_pem(&self.certificate, &self.key)?)
    }
}

impl From<&Signer> for Ca {
    fn from(signer: &Signer) -> Ca {
        Ca { certificate: signer.certificate_pem().to_owned(), key: signer.key_pem().to_owned() }
    }
}

/// Each host extends the certificate by itself, so only the key tells one CA from another.
impl PartialEq for Ca {
    fn eq(&self, other: &Ca) -> bool {
        self.key == other.key
    }
}

impl Eq for Ca {}

/// Refuses a join file whose CAs none of the first hosts uses. If none of them runs yet, there is nothing to compare.
pub(crate) fn check_current(paths: &Paths, plan: &Plan) -> anyhow::Result<()> {
    // Release 0.2.0 did not update a host's own join file when the CAs on its disk were replaced.
    let is_own = Plan::read(&paths.join_file()).is_ok_and(|known| known.ca == plan.ca);
    for (ca, dir, port) in
        [(&plan.ca, &paths.tls, CONTROL_PORT), (&plan.etcd_ca, &paths.etcd_tls(), ETCD_PEER_PORT)]
    {
        let ca = if is_own {
            Authority::open(dir)?.signer()?
        } else {
            ca.signer().context("the CA in the join file cannot be used")?
        };
        let mut stranger = None;
        let is_used = plan.hosts.iter().any(|host| {
            let Ok(found) = probe(host.at(port), &ca) else { return false };
            stranger.get_or_insert(host.address);
            found.uses
        });
        if let Some(address) = stranger {
            ensure!(
                is_used,
                "this join file is out of date or belongs to another installation: {address} uses \
                 other CAs, as it does after `sixfold cert rotate-ca`; copy /etc/sixfold/join.json \
                 from there again"
            );
        }
    }
    Ok(())
}
