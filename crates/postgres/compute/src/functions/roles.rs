//! The roles that migrations written for Amazon RDS grant. Like the functions, they are inserted as rows (D106). Pure.

/// Each one's object id, and the roles that it is a member of.
const ROLES: [(&str, u32, &[&str]); 2] = [
    ("rds_replication", 16_330, &[]),
    (
        "rds_superuser",
        16_331,
        &[
            "pg_checkpoint",
            "pg_monitor",
            "pg_read_all_data",
            "pg_signal_backend",
            "pg_write_all_data",
            "rds_replication",
        ],
    ),
];

/// A user's own role of such a name stays as it is. The rows come from JSON, because the columns differ by version.
pub(super) fn script() -> String {
    let install = |(name, oid, granted): (&str, u32, &[&str])| {
        format!(
            "WITH new AS (INSERT INTO pg_authid (oid, rolname, rolsuper, rolinherit, rolcreaterole, rolcreatedb, \
             rolcanlogin, rolreplication, rolbypassrls, rolconnlimit) \
             SELECT {oid}, '{name}', false, true, false, false, false, false, false, -1 \
             WHERE NOT EXISTS (SELECT FROM pg_authid WHERE oid = {oid} OR rolname = '{name}') RETURNING oid) \
             INSERT INTO pg_auth_members SELECT membership.* \
             FROM new, unnest('{{{}}}'::name[]) WITH ORDINALITY AS wanted (rolname, n) JOIN pg_authid granted USING (rolname), \
             json_populate_record(NULL::pg_auth_members, json_build_object('oid', {oid} + n, 'roleid', granted.oid, \
             'member', new.oid, 'grantor', 10, 'admin_option', false, 'inherit_option', true, 'set_option', true)) AS membership;\n",
            granted.join(",")
        )
    };
    ROLES.map(install).concat()
}
