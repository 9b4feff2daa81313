//! Labels, annotations, and the name that a resource has in the control plane.

use registry::kubernetes::SEPARATOR;
use ring::digest::{SHA256, digest};

/// The label with the value `sixfold` on everything that the operator watches.
pub const APPLICATION: &str = "app.kubernetes.io/name";
pub const COMPONENT: &str = "app.kubernetes.io/component";
/// The cluster's name in the control plane, and the one that its objects' names begin with.
pub const RECORD: &str = "sixfold.io/record";
pub const CLUSTER: &str = "sixfold.io/cluster";
pub const ROLE: &str = "sixfold.io/role";
pub const ZONE: &str = "sixfold.io/zone";
pub const ZONES: [&str; 3] = ["a", "b", "c"];
/// The pod condition that the operator sets from what the control plane sees.
pub const READY_GATE: &str = "sixfold.io/ready";
/// Only a resource whose data is to be deleted with it has this finalizer.
pub const FINALIZER: &str = "sixfold.io/delete-data";

/// Leaves room for an instance's number.
const RECORD_BYTES_MAX: usize = 60;

/// Sixteen hexadecimal digits.
pub fn hash(text: &str) -> String {
    digest(&SHA256, text.as_bytes()).as_ref()[..8]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// No two resources share this name, so none reaches the volumes or backups of another namespace (rule K3).
pub fn record(namespace: &str, name: &str) -> String {
    let whole = format!("{namespace}{SEPARATOR}{name}");
    if whole.len() <= RECORD_BYTES_MAX {
        return whole;
    }
    // No namespace ends with a hyphen.
    format!("{}-{SEPARATOR}{name}", hash(namespace))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_namespace_gets_the_names_of_another() {
        assert_ne!(record("a-b", "c"), record("a", "b-c"));
        let (long, name) = ("n".repeat(63), "s".repeat(40));
        let shortened = record(&long, &name);
        assert_ne!(shortened, record(&hash(&long), &name));
        assert!(registry::is_resource_name(&format!("{shortened}-16")));
        assert_eq!(registry::kubernetes::short_name(&shortened), name);
    }
}
