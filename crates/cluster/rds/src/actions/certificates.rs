//! `DescribeCertificates`. An installation with a domain has one CA that clients trust; any other has none.

use registry::sizes::Resources;
use serde_json::{Value, json};

use super::action::{Action, action};
use super::listing::{self, Listing};
use crate::protocol::error::require;
use crate::state::State;
use crate::{Error, Params, Result, Time};

pub(super) const NAME: &str = "sixfold-ca";
const ID: &str = "CertificateIdentifier";

pub(super) const ACTIONS: &[Action] =
    &[action("DescribeCertificates", list, &[ID, listing::PARAMETERS])];

const LISTING: Listing = Listing { name: "Certificates", order: &[ID], filters: &[] };

/// The CA's first and last second.
fn find(state: &State<'_>) -> Result<Option<[u64; 2]>> {
    Ok(Resources::all(state.control)?.values().find_map(|host| host.ca_validity))
}

fn refusal(given: &str) -> String {
    format!(
        "there is no certificate `{given:.80}`; an installation with a domain has its own CA, {NAME}"
    )
}

/// Refuses any other CA than the installation's.
pub(super) fn check(state: &State<'_>, params: &Params) -> Result<()> {
    let Some(given) = params.text("CACertificateIdentifier") else { return Ok(()) };
    require(given == NAME && find(state)?.is_some(), || {
        Error::combination(format!("CACertificateIdentifier: {}", refusal(given)))
    })
}

fn list(state: &State<'_>, params: &Params) -> Result<Value> {
    let found = find(state)?;
    if let Some(given) = params.text(ID) {
        require(given == NAME && found.is_some(), || {
            Error::new("CertificateNotFound", refusal(given))
        })?;
    }
    let time = |seconds| Time(0).plus(std::time::Duration::from_secs(seconds)).to_string();
    let described = found.map(|[from, until]| {
        json!({
            ID: NAME,
            "CertificateArn": format!("arn:aws:rds:{}::cert:{NAME}", state.region),
            "CertificateType": "CA",
            "CustomerOverride": false,
            "ValidFrom": time(from),
            "ValidTill": time(until),
        })
    });
    let mut page = LISTING.page(params, described)?;
    page["DefaultCertificateForNewLaunches"] = found.map(|_| NAME).into();
    Ok(page)
}
