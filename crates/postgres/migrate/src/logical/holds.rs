//! Turns off what would act on the copy's rows a second time, or keep them out, while it follows (rule M33).

use super::session::Session;

/// Pairs of a statement and the one that undoes it. Ordinary triggers do not fire for a subscription. Event triggers come
/// first, and are undone last, so that none fires for the others.
const HOLDS: &str = "
    SELECT format('ALTER EVENT TRIGGER %I DISABLE;', evtname), format('ALTER EVENT TRIGGER %I ENABLE %s;', evtname,
        CASE evtenabled WHEN 'A' THEN 'ALWAYS' WHEN 'R' THEN 'REPLICA' END), 1
    FROM pg_event_trigger WHERE evtenabled <> 'D'
    UNION ALL
    SELECT format('ALTER TABLE ONLY %s DISABLE TRIGGER %I;', tgrelid::regclass, tgname),
        format('ALTER TABLE ONLY %s ENABLE %s TRIGGER %I;', tgrelid::regclass,
            CASE tgenabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END, tgname), 2
    FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid WHERE tgenabled IN ('A', 'R') AND relkind = 'r'
    UNION ALL
    SELECT format('ALTER TABLE ONLY %s NO FORCE ROW LEVEL SECURITY;', oid::regclass),
        format('ALTER TABLE ONLY %s FORCE ROW LEVEL SECURITY;', oid::regclass), 2
    FROM pg_class WHERE relforcerowsecurity AND relkind = 'r'
    ORDER BY 3";

/// Applies them in this session's database, and returns the statements that undo them.
pub(super) fn apply(target: &mut Session<'_>) -> anyhow::Result<String> {
    let holds = target.rows::<2>(HOLDS)?;
    target.run(&holds.iter().map(|[hold, _]| hold.as_str()).collect::<String>())?;
    Ok(holds.iter().rev().map(|[_, undo]| undo.as_str()).collect())
}
