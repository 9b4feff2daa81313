//! What cannot be imported from MySQL is refused by name, and before anything is copied if that is possible.

use anyhow::{Context as _, Result, ensure};

use super::super::harness::{connect, login, up, value};
use super::super::imports::Import;
use super::super::tools::output;
use super::{ensure_equal, with_import};

/// A change of the source, words of the refusal, and the statement that undoes the change.
const REFUSED: [(&str, &str, &str); 8] = [
    (
        "CREATE TABLE known.days (at TIMESTAMP, KEY day ((DATE(at))), n INT, KEY ((n + 1))); SET GLOBAL time_zone = '+10:00'",
        "after the cutover: known.days (day)\n",
        "DROP TABLE known.days; SET GLOBAL time_zone = DEFAULT",
    ),
    (
        "REVOKE TRIGGER ON *.* FROM rds_superuser_role",
        "GRANT TRIGGER ON *.*",
        "GRANT TRIGGER ON *.* TO rds_superuser_role",
    ),
    (
        "SET GLOBAL partial_revokes = ON; REVOKE SELECT ON known.* FROM rds_superuser_role",
        "undo REVOKE SELECT ON `known`.*",
        "GRANT SELECT ON known.* TO rds_superuser_role",
    ),
    (
        "REVOKE DROP ON mysql.* FROM rds_superuser_role",
        "--set partial_revokes=ON (for rds_superuser_role@%)",
        "GRANT DROP ON mysql.* TO rds_superuser_role; SET GLOBAL partial_revokes = OFF",
    ),
    (
        "SET GLOBAL binlog_format = STATEMENT",
        "binlog_format = ROW",
        "SET GLOBAL binlog_format = ROW",
    ),
    (
        "CREATE TABLE known.hole (n INT) ENGINE = BLACKHOLE",
        "`known`.`hole`",
        "DROP TABLE known.hole",
    ),
    (
        "ALTER DATABASE known READ ONLY = 1",
        "alter them first: known",
        "ALTER DATABASE known READ ONLY = 0",
    ),
    (
        "USE known; CREATE TABLE gone (n INT); CREATE VIEW broken AS SELECT * FROM gone; DROP TABLE gone",
        "known.broken",
        "DROP VIEW known.broken",
    ),
];

fn ensure_refused(import: &Import<'_>, words: &str) -> Result<()> {
    let output = import.command(&["--check"]).output()?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success() && said.contains(words), "{words}: {said}");
    Ok(())
}

#[test]
fn the_checks_name_what_is_in_the_way() -> Result<()> {
    with_import(("8.0", "8.4"), &[], |import| {
        let mut source = connect(import.source)?;
        source.query("CREATE DATABASE known")?;
        for (change, words, undo) in REFUSED {
            source.query(change)?;
            ensure_refused(import, words)?;
            source.query(undo)?;
        }
        source.query(
            "CREATE USER old IDENTIFIED WITH mysql_native_password BY 'pw', near@'10.0.%'",
        )?;
        import.cluster.run("cluster modify main --set mysql_native_password=OFF")?;
        ensure_refused(import, "--set mysql_native_password=ON (for old@%)")?;
        import.cluster.run("cluster modify main --unset mysql_native_password")?;
        let said = String::from_utf8(import.command(&["--check"]).output()?.stderr)?;
        let advice = "warning: settings are not imported; give the cluster: --set event_scheduler=OFF --set restrict_fk_on_non_standard_key=OFF\n";
        ensure!(said.ends_with(advice) && said.contains("the host '%': near@10.0.%"), "{said}");
        let passwordless = said.lines().find(|line| line.contains("have no password"));
        ensure!(passwordless.is_some_and(|line| line.contains("root@localhost")), "{said}");
        source.query(
            "USE known; CREATE TABLE blobs (b LONGBLOB); INSERT INTO blobs VALUES (X'FF');
             CREATE TABLE documents (j JSON) SELECT JSON_ARRAY(b) AS j FROM blobs",
        )?;
        let refused =
            import.cut_over(&[]).err().context("no expression gives that document")?.to_string();
        ensure!(
            refused.contains("`known`.`documents`") && refused.contains("LONGBLOB"),
            "{refused}"
        );
        source.query("DROP TABLE known.documents")?;

        import.start(&["--no-compare"])?;
        import.wait_for("caught up")?;
        source.query("CREATE TABLE known.volatile ENGINE = MEMORY SELECT 1 AS n; GRANT SELECT ON known.* TO old")?;
        let refused = import.cut_over(&["--no-compare"]).err().context("rows would be lost")?;
        ensure!(
            refused.to_string().contains("other engines than InnoDB are not supported"),
            "{refused}"
        );
        import.interrupt()?;
        output(&mut import.command(&["--cancel"]))?;
        import.start(&["--no-compare"])?;
        import.wait_for("caught up")?;
        source.query(
            "CREATE EVENT known.tick ON SCHEDULE EVERY 1 DAY DO DO 0; SET GLOBAL event_scheduler = ON;
             BEGIN; INSERT INTO known.blobs VALUES ('')",
        )?;
        let refused = import.cut_over(&["--no-compare"]).err().context("a transaction is open")?;
        ensure!(refused.to_string().contains("still run there: known.tick"), "{refused}");
        source.query("ROLLBACK; SET GLOBAL event_scheduler = OFF; DROP EVENT known.tick")?;
        source.query(
            "XA START 'x'; INSERT INTO known.blobs VALUES (''); XA END 'x'; XA PREPARE 'x'",
        )?;
        let refused =
            import.cut_over(&["--no-compare"]).err().context("a transaction is prepared")?;
        ensure!(refused.to_string().contains("roll back X'78',X'',1"), "{refused}");
        source.query("XA COMMIT X'78',X'',1")?;
        import.cut_over(&["--no-compare"])?;
        ensure_equal(import)?;
        let mut old = login(import.cluster.writer_port(), "old", "pw")?;
        ensure!(value(&mut old, "SELECT COUNT(*) FROM known.blobs")? == "2");
        Ok(())
    })
}

#[test]
fn mysql_replaces_no_mariadb_and_9_7_takes_no_native_passwords() -> Result<()> {
    with_import(("8.0", "9.7"), &[], |import| {
        connect(import.source)?
            .query("CREATE USER old IDENTIFIED WITH mysql_native_password BY 'pw'")?;
        ensure_refused(
            import,
            "MySQL 9.7 does not have mysql_native_password, so these accounts could not log in: old@%",
        )?;
        let Some(mariadb) = up(&[], &[])? else { return Ok(()) };
        let dir = tempfile::tempdir()?;
        ensure_refused(
            &Import::new(&mariadb, import.source, dir.path()),
            "the volume holds MariaDB 10.11",
        )
    })
}
