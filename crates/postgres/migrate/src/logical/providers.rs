//! What Amazon RDS and Aurora, Cloud SQL, AlloyDB and Azure keep in a customer's server for themselves. Pure.

use super::session::array;

const DATABASES: [&str; 6] = [
    "rdsadmin",
    "cloudsqladmin",
    "alloydbadmin",
    "alloydbmetadata",
    "azure_maintenance",
    "azure_sys",
];
const SCHEMAS: [&str; 8] = [
    "apg_plan_mgmt",
    "aws_commons",
    "aws_lambda",
    "aws_ml",
    "aws_s3",
    "google_ml",
    "google_vacuum_mgmt",
    "rds_tools",
];
/// Beginnings of the names of their extensions, libraries and settings.
const PREFIXES: [&str; 10] = [
    "rds.", "rds_", "rdsutils", "aws_", "apg_", "aurora", "cloudsql", "google_", "alloydb", "azure",
];
/// Roles that the service itself uses, or that only switch one of its features on. Groups such as `rds_superuser` and
/// `cloudsqlsuperuser` own and are granted the customer's objects, so they are imported like any role.
const INTERNAL_ROLES: &str = "^(rds(admin|repladmin|topmgr|proxyadmin|writeforwarduser|_(ad|iam|password|reserved|extension))\
    |(cloudsql|alloydb)(admin|agent|importexport|replica|observability|logical|metadata|connpooladmin|iam[a-z]*|inactiveuser)\
    |azuresu|azure_superuser)$";

/// An SQL condition on a database's name.
pub(super) fn is_database(name: &str) -> String {
    format!("{name} = ANY ({})", array(DATABASES))
}

/// An SQL condition on a schema's name.
pub(super) fn is_schema(name: &str) -> String {
    format!("{name} = ANY ({})", array(SCHEMAS))
}

/// An SQL condition on a role's name.
pub(super) fn is_internal_role(name: &str) -> String {
    format!("{name} ~ '{INTERNAL_ROLES}'")
}

pub(super) fn schemas() -> impl Iterator<Item = &'static str> {
    SCHEMAS.into_iter()
}

/// Whether an extension, a library or a setting is a provider's.
pub(super) fn is_own(name: &str) -> bool {
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}
