-- The server's settings that concern a login, as `Settings` in access.rs.
SELECT json_build_object(
    'reloaded', (extract(epoch FROM pg_conf_load_time()) * 1000000)::bigint,
    -- Every change of a row gives it another xmin, except in pg_database.
    'catalog_version', concat_ws(' ',
        (SELECT sum(hashtidextended(ctid, xmin::text::bigint)) || ' ' || count(*) FILTER (WHERE rolvaliduntil < now()) FROM pg_authid),
        (SELECT sum(hashtidextended(ctid, xmin::text::bigint)) FROM pg_auth_members),
        (SELECT sum(hashtidextended(ctid, xmin::text::bigint)) FROM pg_db_role_setting),
        (SELECT sum(hashtextextended(d::text COLLATE "C", 0)) FROM pg_database d)),
    'hba_file', current_setting('hba_file'),
    'tls_files', CASE WHEN current_setting('ssl')::bool THEN json_build_object(
        'certificate', current_setting('ssl_cert_file'),
        'key', current_setting('ssl_key_file'),
        'authorities', nullif(current_setting('ssl_ca_file'), ''),
        'passphrase_command', current_setting('ssl_passphrase_command')) END,
    'tls', json_build_object(
        'version_min', current_setting('ssl_min_protocol_version'),
        'version_max', current_setting('ssl_max_protocol_version'),
        'ciphers', current_setting('ssl_ciphers'),
        'tls13_ciphers', coalesce(current_setting('ssl_tls13_ciphers', true), ''),
        'groups', coalesce(current_setting('ssl_groups', true), current_setting('ssl_ecdh_curve', true))))
