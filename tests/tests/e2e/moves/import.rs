//! What `pg_dump` and logical replication alone would lose in an import.

use super::*;

#[test]
fn views_settings_and_passwords_are_those_of_the_source_at_the_cutover() -> Result<()> {
    let source = Plain::start(18, &[("timezone", "'Asia/Tokyo'"), ("app.region", "'east'")])?;
    source.endpoint.sql(
        "alter database postgres set app.minimum = 1; alter role postgres set timezone = 'UTC';
         create role rotated login password 'old'; set password_encryption = md5; create role legacy login password 'word'",
    )?;
    source.endpoint.sql(
        "set timezone = 'Asia/Tokyo'; create table sale(at timestamptz primary key, amount int);
         insert into sale values ('2026-01-01 08:00', 10), ('2026-01-01 12:00', 5);
         create materialized view daily as select at::date as day, sum(amount) from sale group by 1;
         create materialized view large as select * from sale where amount > current_setting('app.minimum', true)::int",
    )?;
    let (cluster, import) = (Cluster::up(Options::default())?, source.import(18));
    let follower = follow(&cluster, &import)?;
    source.endpoint.sql("alter role rotated password 'new'")?;
    let output =
        cluster.try_sixfold(&format!("{import} --cutover").split(' ').collect::<Vec<_>>())?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned() + &follower.finish()?;
    assert!(output.status.success() && said.contains("legacy"), "{said}");

    cluster.connect_when_ready()?;
    let main = cluster.endpoint("main", "writer")?;
    for query in [
        "select rolpassword from pg_authid where rolname = 'rotated'",
        "select string_agg(day || '=' || sum, ' ') || (select count(*) from large) from daily",
        "show app.region",
    ] {
        assert_eq!(main.sql(query)?, source.endpoint.sql(query)?);
    }
    assert_eq!(
        main.config()
            .user("rotated")
            .dbname("postgres")
            .connect(postgres::NoTls)?
            .query_one("show timezone", &[])?
            .get::<_, &str>(0),
        "Asia/Tokyo"
    );
    Ok(())
}

#[test]
fn a_source_without_writers_is_imported_by_one_command() -> Result<()> {
    let (source, cluster) = (Plain::start(18, &[])?, Cluster::up(Options::default())?);
    source.endpoint.sql(
        "create table item(id int primary key); insert into item select generate_series(1, 1000)",
    )?;
    cluster.run(&format!("{} --cutover", source.import(18)))?;
    cluster.connect_when_ready()?;
    let main = cluster.endpoint("main", "writer")?;
    assert_eq!(main.sql("select count(*) from item")?, "1000");

    // The same command once more would take this row away.
    main.sql("insert into item values (0)")?;
    let cutover = format!("{} --cutover", source.import(18));
    cluster.refused(&cutover, "was already imported")?;
    cluster.refused(&cutover.replace(" --replace", ""), "nothing left to do")?;
    assert_eq!(main.sql("select count(*) from item")?, "1001");

    // An undo returns to a volume that was not imported.
    cluster.run("volume rewind main --undo")?;
    cluster.run(&cutover)?;
    cluster.refused(&cutover, "was already imported")
}

#[test]
fn a_change_of_the_wrong_one_of_two_equal_rows_is_found() -> Result<()> {
    let (source, cluster) = (Plain::start(18, &[])?, Cluster::up(Options::default())?);
    source.endpoint.sql("create table price(amount numeric); alter table price replica identity full; insert into price values (1.0), (1.00)")?;
    let _follower = follow(&cluster, &source.import(18))?;
    source.endpoint.sql("delete from price where scale(amount) = 2")?;
    let cutover = format!("{} --cutover", source.import(18));
    cluster.refused(&cutover, "table public.price")?;
    cluster.run(&cutover)?;
    cluster.connect_when_ready()?;
    assert_eq!(cluster.endpoint("main", "writer")?.sql("table price")?, "1.0");
    Ok(())
}
