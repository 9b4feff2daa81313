//! The name constraints of the CA for clients (RFC 5280, 4.2.1.10). A kind of name that they leave out is not constrained.
//!
//! They list the four kinds by which a peer can be known. Go and rustls refuse a CA that constrains directory names or other
//! names, so the CA's extended key usage rules out the uses of those instead.

use rcgen::CustomExtension;
use registry::Domain;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

const OID: &[u64] = &[2, 5, 29, 30];
const SEQUENCE: u8 = 0x30;
const PERMITTED: u8 = 0xA0;
const EXCLUDED: u8 = 0xA1;
const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;
/// Both the only host that is permitted, and excluded: there is no portable way to exclude all.
const NO_HOST: &[u8] = b"invalid";

/// A value in DER, of less than 64 kB.
fn encoded(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = match u16::try_from(content.len()).unwrap_or(u16::MAX).to_be_bytes() {
        [0, short @ 0..=0x7F] => vec![short],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [&[tag], &length[..], content].concat()
}

fn subtrees(tag: u8, names: &[(u8, &[u8])]) -> Vec<u8> {
    let all = names.iter().flat_map(|(kind, name)| encoded(SEQUENCE, &encoded(*kind, name)));
    encoded(tag, &Vec::from_iter(all))
}

/// Permits the DNS names of the domain, and no IP address, mail address or URI.
pub(super) fn extension(domain: &Domain) -> CustomExtension {
    let domain = domain.to_string();
    let permitted =
        subtrees(PERMITTED, &[(DNS, domain.as_bytes()), (EMAIL, NO_HOST), (URI, NO_HOST)]);
    // An address and a mask, all zero.
    let excluded =
        subtrees(EXCLUDED, &[(IP, &[0; 8]), (IP, &[0; 32]), (EMAIL, NO_HOST), (URI, NO_HOST)]);
    let mut extension =
        CustomExtension::from_oid_content(OID, encoded(SEQUENCE, &[permitted, excluded].concat()));
    extension.set_criticality(true);
    extension
}

/// Whether a CA has that extension. Release 0.3 constrained only DNS names.
pub(super) fn are_complete(ca: &X509Certificate<'_>) -> bool {
    let constraints = ca.name_constraints().ok().flatten();
    let mut excluded =
        constraints.iter().flat_map(|found| found.value.excluded_subtrees.iter().flatten());
    excluded.any(|subtree| matches!(subtree.base, GeneralName::IPAddress(_)))
}
