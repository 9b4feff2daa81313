-- The roles and databases, as `Catalog` in access.rs. $1 has the groups, regular expressions and keywords that the rules use, as
-- bytes. As in the server's own rules, a superuser is not a member of every group.
WITH RECURSIVE
word AS (SELECT convert_from(bytes, getdatabaseencoding()) AS text FROM unnest($1::bytea[]) AS bytes),
login AS (SELECT * FROM pg_authid WHERE rolcanlogin AND (rolsuper OR rolconnlimit <> 0)),
-- A limit of -2 marks a database whose DROP was interrupted.
open AS (SELECT * FROM pg_database WHERE datallowconn AND datconnlimit <> -2),
grantee AS (
    SELECT open.oid AS database, CASE grantee WHEN 'pg_database_owner'::regrole THEN datdba ELSE grantee END AS role
    FROM open, aclexplode(coalesce(datacl, acldefault('d', datdba)))
    WHERE privilege_type = 'CONNECT' AND datconnlimit <> 0),
named AS (
    SELECT oid, rolname FROM pg_authid
    WHERE '+' || rolname IN (SELECT text FROM word)
        OR rolname IN (SELECT datname FROM open WHERE EXISTS (SELECT FROM word WHERE text LIKE 'same%'))),
-- Before PostgreSQL 16, inheritance is an attribute of the member and not of the grant.
edge AS MATERIALIZED (
    SELECT roleid, member, coalesce((to_json(m) ->> 'inherit_option')::bool, rolinherit) AS inherits
    FROM pg_auth_members m JOIN pg_authid ON pg_authid.oid = member),
membership (role, member, inherits) AS (
    SELECT oid, oid, true FROM pg_authid WHERE oid IN (SELECT oid FROM named UNION SELECT role FROM grantee)
    UNION
    SELECT role, edge.member, membership.inherits AND edge.inherits FROM membership JOIN edge ON roleid = membership.member),
allowed AS (
    SELECT database, bool_or(role = 0) AS is_public, json_agg(pg_get_userbyid(member)) FILTER (WHERE inherits) AS roles
    FROM grantee LEFT JOIN membership USING (role) GROUP BY database),
-- Only PostgreSQL 17 and later have this column.
triggered AS (SELECT oid, datname FROM open WHERE to_json(open)::text LIKE '%"dathasloginevt":true%')
SELECT json_build_object(
    'access', json_build_object(
        'roles', ARRAY(
            SELECT json_build_array(rolname, CASE WHEN rolvaliduntil < now() THEN '' ELSE coalesce(rolpassword, '') END)
            FROM login ORDER BY oid),
        'role_attributes', (
            SELECT coalesce(json_object_agg(rolname, json_build_object('oid', oid::bigint, 'is_superuser', rolsuper,
                'limit', CASE WHEN rolconnlimit > 0 AND NOT rolsuper THEN rolconnlimit END)), '{}')
            FROM login),
        'databases', (
            SELECT coalesce(json_object_agg(datname, json_build_object(
                'roles', CASE WHEN is_public IS NOT TRUE THEN coalesce(roles, '[]') END,
                'limit', CASE WHEN datconnlimit > 0 THEN datconnlimit END)), '{}')
            FROM open LEFT JOIN allowed ON database = oid),
        'requires_tls', coalesce(current_setting('rds.force_ssl', true) = 'on', false),
        'connections', current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
            - coalesce(current_setting('reserved_connections', true)::int, 0),
        'session_stamp', current_setting('server_version') || hashtextextended(concat(
            ARRAY(SELECT (datname, datdba, datallowconn, datacl) FROM pg_database ORDER BY oid),
            ARRAY(SELECT oid FROM triggered ORDER BY oid),
            ARRAY(SELECT s FROM pg_db_role_setting s ORDER BY setdatabase, setrole),
            ARRAY(SELECT edge FROM edge ORDER BY roleid, member, inherits)) COLLATE "C", 0)),
    'meanings', json_build_object(
        'groups', (
            SELECT coalesce(json_object_agg(rolname, members), '{}')
            FROM (SELECT rolname, json_agg(pg_get_userbyid(member)) AS members FROM named JOIN membership ON role = oid GROUP BY rolname) AS groups),
        'patterns', (
            SELECT coalesce(json_object_agg(text, ARRAY(
                SELECT name FROM (SELECT rolname FROM login UNION SELECT datname FROM open) AS names (name)
                WHERE name ~ substr(text, 2) COLLATE "C")), '{}')
            FROM word WHERE text LIKE '/%' AND current_setting('server_version_num')::int >= 160000),
        'roles', ARRAY(SELECT rolname FROM login),
        'databases', ARRAY(SELECT datname FROM open)),
    'login_triggers', ARRAY(
        SELECT datname FROM triggered WHERE NOT EXISTS (
            SELECT FROM pg_db_role_setting, unnest(setconfig) AS setting
            WHERE setdatabase = oid AND setrole = 0 AND setting ~* '^sixfold[.]allow_pooled_logins=(on|true|yes|1)$')
        ORDER BY oid))
