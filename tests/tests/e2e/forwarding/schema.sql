-- What the sessions of `state` and `differential` work on. The roles `app` and `low` exist.
drop schema public cascade;
create schema public;
grant all on schema public to public;
alter default privileges in schema public grant all on sequences to public;

create table log (entry text, author text default current_user);
create table prices (price int);
create table admin_only (author text default current_user);
create table docs (tenant text default current_setting('app.tenant', true), body text);
alter table docs enable row level security;
create policy own on docs using (tenant = current_setting('app.tenant', true));
create unlogged table volatile as select 7 as n;
create sequence numbers;
grant all on log, prices, docs, volatile to public;
grant all on admin_only to app;

create function set_tenant(tenant text) returns text language sql
  as $$ select set_config('app.tenant', tenant, false) $$;
-- Runs any statement where no lexer sees it.
create function run(backwards text) returns void language plpgsql
  as $$ begin execute reverse(backwards); end $$;
create function try(backwards text) returns text language plpgsql
  as $$ begin execute reverse(backwards); return 'done'; exception when others then return sqlstate; end $$;
create function insist() returns void language plpgsql as $$ begin
  for attempt in 1..1000000000 loop
    begin insert into log values ('insisted'); return; exception when read_only_sql_transaction then null; end;
  end loop;
end $$;
create function log_quickly() returns void language plpgsql
  as $$ begin set local synchronous_commit = off; insert into log values ('quick'); end $$;
create function log_if_writable() returns void language plpgsql as $$ begin
  if not current_setting('transaction_read_only')::bool then insert into log values ('writable'); end if;
end $$;
create procedure become(who text) language plpgsql as $$ begin perform set_config('role', who, false); end $$;
