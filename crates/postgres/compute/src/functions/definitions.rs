//! The functions, and the SQL that installs them (D106). Pure.
//!
//! The rows are inserted directly. `CREATE FUNCTION` would fire users' event triggers, apply their default
//! privileges, which `pg_dump` then prints, and take an object id from their range.

/// Raised whenever a definition changes, so that writers install them again.
pub(crate) const VERSION: u8 = 3;

/// The object ids follow this one in the order of [`FUNCTIONS`]. `initdb` stays far below, and users begin at 16384.
const FIRST_OID: u32 = 16_350;

/// Parameters or columns: names and types.
type Fields = &'static [(&'static str, &'static str)];

enum Returns {
    Value(&'static str),
    /// The JSON array in a setting, as rows.
    Rows(&'static str, Fields),
}

struct Function {
    name: &'static str,
    parameters: Fields,
    returns: Returns,
    /// Unused for rows.
    body: &'static str,
}

const fn value(name: &'static str, of: &'static str, body: &'static str) -> Function {
    Function { name, parameters: &[], returns: Returns::Value(of), body }
}

const fn rows(name: &'static str, setting: &'static str, columns: Fields) -> Function {
    Function { name, parameters: &[], returns: Returns::Rows(setting, columns), body: "" }
}

/// Its body reads a setting too, because a stock server would accept `set_config` and do nothing.
const fn fault(name: &'static str, parameters: Fields, body: &'static str) -> Function {
    Function { name, parameters, returns: Returns::Value("void"), body }
}

/// Append only: a function keeps its object id.
const FUNCTIONS: [Function; 14] = [
    value(
        "aurora_db_instance_identifier",
        "text",
        "SELECT current_setting('sixfold.instance_name')",
    ),
    value(
        "aurora_version",
        "text",
        "SELECT format('%s.%s.0', n / 10000, n % 10000) \
         FROM CAST(current_setting('server_version_num') AS integer) AS n",
    ),
    rows(
        "aurora_replica_status",
        "sixfold.instances",
        &[
            ("server_id", "text"),
            ("session_id", "text"),
            ("durable_lsn", "bigint"),
            ("highest_lsn_rcvd", "bigint"),
            ("current_read_lsn", "bigint"),
            ("cur_replay_latency_in_usec", "bigint"),
            ("active_txns", "bigint"),
            ("is_current", "boolean"),
            ("last_transport_error", "integer"),
            ("last_error_timestamp", "timestamptz"),
            ("last_update_timestamp", "timestamptz"),
            ("feedback_xmin", "bigint"),
            ("feedback_epoch", "bigint"),
            ("replica_lag_in_msec", "double precision"),
            ("log_stream_speed_in_kib_per_second", "double precision"),
            ("log_buffer_sequence_number", "bigint"),
            ("oldest_read_view_trx_id", "bigint"),
            ("oldest_read_view_lsn", "bigint"),
            ("pending_read_ios", "bigint"),
            ("read_ios", "bigint"),
            ("iops", "bigint"),
            ("cpu", "double precision"),
        ],
    ),
    rows(
        "aurora_global_db_status",
        "sixfold.regions",
        &[
            ("aws_region", "text"),
            ("highest_lsn_written", "bigint"),
            ("durability_lag_in_msec", "bigint"),
            ("rpo_lag_in_msec", "bigint"),
            ("last_lag_calculation_time", "timestamptz"),
            ("feedback_epoch", "bigint"),
            ("feedback_xmin", "bigint"),
        ],
    ),
    value(
        "sixfold_current_lsn",
        "pg_lsn",
        "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
         ELSE pg_current_wal_flush_lsn() END",
    ),
    Function {
        name: "sixfold_wait_for_lsn",
        parameters: &[("lsn", "pg_lsn"), ("timeout", "interval")],
        returns: Returns::Value("boolean"),
        // The caller's snapshot may be what replay waits for, so that ends the wait too.
        body: "WITH RECURSIVE poll (n, done, until) AS (\
               SELECT 0, NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= $1, clock_timestamp() + $2 \
               UNION ALL \
               SELECT n + 1, CASE WHEN pg_sleep(least(0.001 + n * 0.00001, 0.01)) IS NOT NULL \
               THEN NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= $1 END, until \
               FROM poll WHERE NOT done AND clock_timestamp() < until \
               AND CASE WHEN n % 10 = 9 THEN current_setting('sixfold.replay_blocked') = 'off' ELSE true END) \
               SELECT bool_or(done) FROM poll",
    },
    Function {
        name: "sixfold_wait_for_lsn",
        parameters: &[("lsn", "pg_lsn")],
        returns: Returns::Value("boolean"),
        body: "SELECT sixfold_wait_for_lsn($1, interval '10 seconds')",
    },
    value("sixfold_activation", "text", "SELECT current_setting('sixfold.activation')"),
    value(
        "sixfold_activate",
        "text",
        "SELECT current_setting('sixfold.activation') FROM set_config('sixfold.activate', 'on', true)",
    ),
    rows(
        "aurora_show_volume_status",
        "sixfold.volume_status",
        &[("disks", "integer"), ("nodes", "integer")],
    ),
    fault(
        "aurora_inject_crash",
        &[("crash_type", "text")],
        "SELECT set_config('sixfold.inject', json_build_object('crash', $1)::text, true) \
         WHERE current_setting('sixfold.instance_name') <> ''",
    ),
    fault(
        "aurora_inject_replica_failure",
        &[
            ("percentage_of_failure", "double precision"),
            ("time_interval", "integer"),
            ("replica_name", "text"),
        ],
        "SELECT set_config('sixfold.inject', json_build_object('replica_failure', json_build_array($1, $2, $3))::text, true) \
         WHERE current_setting('sixfold.instance_name') <> ''",
    ),
    fault(
        "aurora_inject_disk_failure",
        &[
            ("percentage_of_failure", "double precision"),
            ("index", "integer"),
            ("is_disk", "boolean"),
            ("time_interval", "integer"),
        ],
        "SELECT set_config('sixfold.inject', json_build_object('disk_failure', json_build_array($1, $2, $3, $4))::text, true) \
         WHERE current_setting('sixfold.instance_name') <> ''",
    ),
    fault(
        "aurora_inject_disk_congestion",
        &[
            ("percentage_of_failure", "double precision"),
            ("index", "integer"),
            ("is_disk", "boolean"),
            ("time_interval", "integer"),
            ("minimum", "double precision"),
            ("maximum", "double precision"),
        ],
        "SELECT set_config('sixfold.inject', json_build_object('disk_congestion', json_build_array($1, $2, $3, $4, $5, $6))::text, true) \
         WHERE current_setting('sixfold.instance_name') <> ''",
    ),
];

/// SQL that installs or replaces the functions in the current database, without a blank line. It leaves
/// the ids of the usable databases in the setting `sixfold.script_result`.
pub(crate) fn script() -> String {
    let functions = (FIRST_OID..).zip(&FUNCTIONS).map(|(oid, function)| function.install(oid));
    // A database with this limit was being dropped.
    functions.collect::<String>()
        + "SELECT set_config('sixfold.script_result', string_agg(oid::text, ' '), false) \
           FROM pg_database WHERE datconnlimit <> -2;\n"
}

fn list(fields: &[(&str, &str)], each: impl Fn(&str, &str) -> String) -> String {
    fields.iter().map(|(name, of)| each(name, of)).collect::<Vec<_>>().join(", ")
}

impl Function {
    fn body(&self) -> String {
        let Returns::Rows(setting, columns) = self.returns else { return self.body.to_owned() };
        // The daemon gives times as ages in milliseconds, so they are on the server's clock.
        let selected = list(columns, |name, of| match of {
            "timestamptz" => format!("clock_timestamp() - {name} * interval '1 millisecond'"),
            _ => name.to_owned(),
        });
        let given = list(columns, |name, of| {
            format!("{name} {}", if of == "timestamptz" { "double precision" } else { of })
        });
        format!(
            "SELECT {selected} FROM json_to_recordset(current_setting('{setting}')::json) AS r ({given})"
        )
    }

    /// A user's own function of this name in `pg_catalog` stays, and so do the grants on an earlier definition.
    fn install(&self, oid: u32) -> String {
        let Function { name, parameters, .. } = self;
        let types = |fields| {
            format!("ARRAY[{}]::regtype[]::oid[]", list(fields, |_, of| format!("'{of}'")))
        };
        let names =
            |fields| format!("ARRAY[{}]::text[]", list(fields, |name, _| format!("'{name}'")));
        let (count, body) = (parameters.len(), self.body().replace('\'', "''"));
        let arguments = format!("array_to_string({}, ' ')::oidvector", types(parameters));
        let result = match self.returns {
            Returns::Value(of) if count == 0 => {
                format!("false, 0, '{of}'::regtype, NULL, NULL, NULL")
            }
            Returns::Value(of) => {
                format!("false, 0, '{of}'::regtype, NULL, NULL, {}", names(parameters))
            }
            Returns::Rows(_, columns) => format!(
                "true, 16, 'record'::regtype, {}, array_fill('o'::\"char\", ARRAY[{}]), {}",
                types(columns),
                columns.len(),
                names(columns)
            ),
        };
        format!(
            "WITH old AS (DELETE FROM pg_proc WHERE oid = {oid} AND proname = '{name}' RETURNING proacl) \
             INSERT INTO pg_proc (oid, proname, pronamespace, proowner, prolang, procost, provariadic, \
             prosupport, prokind, prosecdef, proleakproof, proisstrict, provolatile, proparallel, pronargs, \
             pronargdefaults, proargtypes, proretset, prorows, prorettype, proallargtypes, proargmodes, \
             proargnames, prosrc, proconfig, proacl) \
             SELECT {oid}, '{name}', 11, 10, 14, 100, 0, 0, 'f', false, false, true, 'v', 'u', {count}, 0, \
             {arguments}, {result}, '{body}', ARRAY['search_path=pg_catalog, pg_temp'], (SELECT proacl FROM old) \
             WHERE NOT EXISTS (SELECT FROM pg_proc WHERE oid = {oid} AND proname <> '{name}') \
             AND NOT EXISTS (SELECT FROM pg_proc WHERE oid <> {oid} AND proname = '{name}' AND pronamespace = 11 AND pronargs = {count});\n"
        )
    }
}
